// Offsets the wall clock by the number of seconds stored in a file. `wall_clock.rs` compiles
// this library and preloads it into a daemon.
//
// The file is memory-mapped, so reading the time has no extra cost. Monotonic time is unaffected.
//
// Invariant: calls made before the constructor has run succeed too. The daemon's allocator reads
// the clock on the first allocation.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static int (*real)(clockid_t, struct timespec *);
static const int64_t no_offset = 0;
static const int64_t *ahead = &no_offset;

__attribute__((constructor)) static void prepare(void) {
    const char *path = getenv("CLOCK_AHEAD");
    int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    if (file >= 0) {
        void *mapped = mmap(NULL, sizeof *ahead, PROT_READ, MAP_SHARED, file, 0);
        if (mapped != MAP_FAILED) {
            ahead = mapped;
        }
        close(file);
    }
    real = dlsym(RTLD_NEXT, "clock_gettime");
}

static time_t seconds(void) {
    return __atomic_load_n(ahead, __ATOMIC_RELAXED);
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    int failed = real ? real(clock, now) : (int)syscall(SYS_clock_gettime, clock, now);
    if (!failed && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) {
        now->tv_sec += seconds();
    }
    return failed;
}

int gettimeofday(struct timeval *restrict now, void *restrict zone) {
    (void)zone;
    struct timespec wall;
    int failed = clock_gettime(CLOCK_REALTIME, &wall);
    now->tv_sec = wall.tv_sec;
    now->tv_usec = wall.tv_nsec / 1000;
    return failed;
}

time_t time(time_t *now) {
    struct timespec wall;
    clock_gettime(CLOCK_REALTIME_COARSE, &wall);
    if (now) {
        *now = wall.tv_sec;
    }
    return wall.tv_sec;
}

// RocksDB computes deadlines from the offset clock, but the kernel compares them with the real
// clock. Remove the offset, or the wait would last forever or return immediately.
int pthread_cond_timedwait(pthread_cond_t *restrict condition, pthread_mutex_t *restrict mutex,
                           const struct timespec *restrict until) {
    struct timespec wall = {.tv_sec = until->tv_sec - seconds(), .tv_nsec = until->tv_nsec};
    return pthread_cond_clockwait(condition, mutex, CLOCK_REALTIME, &wall);
}
