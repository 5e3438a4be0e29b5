// Preloaded, this imitates a kernel without CONFIG_FIB_RULES. It gives each request about routing rules a type that
// rtnetlink does not know, so the kernel responds with EOPNOTSUPP.
#include <linux/rtnetlink.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

static int has_option(int socket, int name, int expected) {
  int value;
  socklen_t length = sizeof value;
  return getsockopt(socket, SOL_SOCKET, name, &value, &length) == 0 && value == expected;
}

ssize_t sendto(int socket, const void *bytes, size_t count, int flags, const struct sockaddr *to, socklen_t length) {
  if (has_option(socket, SO_DOMAIN, AF_NETLINK) && has_option(socket, SO_PROTOCOL, NETLINK_ROUTE)) {
    struct nlmsghdr *header = (struct nlmsghdr *)bytes;
    if (header->nlmsg_type == RTM_NEWRULE || header->nlmsg_type == RTM_DELRULE) header->nlmsg_type = 0xffff;
  }
  return syscall(SYS_sendto, socket, bytes, count, flags, to, length);
}
