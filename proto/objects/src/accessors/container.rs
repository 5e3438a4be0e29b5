//! Accessors for containers and their statuses.

use serde_json::Value;

use super::Items;

views! {
    /// A container or init container in a pod spec.
    struct Container: Container {
        name: Option<&'a str> = ["name"];
        image: Option<&'a str> = ["image"];
        command: &'a [Value] = ["command"];
        args: &'a [Value] = ["args"];
        env: Items<'a, EnvVar<'a>> = ["env"];
        env_from: &'a [Value] = ["envFrom"];
        ports: Items<'a, ContainerPort<'a>> = ["ports"];
        volume_mounts: Items<'a, VolumeMount<'a>> = ["volumeMounts"];
        restart_policy: Option<&'a str> = ["restartPolicy"];
        resources: Option<&'a Value> = ["resources"];
        requests: Option<&'a Value> = ["resources", "requests"];
        limits: Option<&'a Value> = ["resources", "limits"];
        liveness_probe: Option<&'a Value> = ["livenessProbe"];
        readiness_probe: Option<&'a Value> = ["readinessProbe"];
        startup_probe: Option<&'a Value> = ["startupProbe"];
        run_as_user: Option<u64> = ["securityContext", "runAsUser"];
        run_as_group: Option<u64> = ["securityContext", "runAsGroup"];
        stdin: bool = ["stdin"];
        tty: bool = ["tty"];
    }

    /// An environment variable of a container.
    struct EnvVar: EnvVar {
        name: Option<&'a str> = ["name"];
        value: Option<&'a str> = ["value"];
        value_from: Option<&'a Value> = ["valueFrom"];
    }

    /// A port of a container.
    struct ContainerPort: ContainerPort {
        name: Option<&'a str> = ["name"];
        protocol: Option<&'a str> = ["protocol"];
        container_port: Option<u64> = ["containerPort"];
        host_port: Option<u64> = ["hostPort"];
        host_ip: Option<&'a str> = ["hostIP"];
    }

    /// A volume mount of a container.
    struct VolumeMount: VolumeMount {
        name: Option<&'a str> = ["name"];
        mount_path: Option<&'a str> = ["mountPath"];
        read_only: bool = ["readOnly"];
    }

    /// The status of a container or init container.
    struct ContainerStatus: ContainerStatus {
        name: Option<&'a str> = ["name"];
        container_id: Option<&'a str> = ["containerID"];
        image: Option<&'a str> = ["image"];
        image_id: Option<&'a str> = ["imageID"];
        started: bool = ["started"];
        ready: bool = ["ready"];
        restart_count: Option<u64> = ["restartCount"];
        resources: Option<&'a Value> = ["resources"];
        state: ContainerState<'a> = ["state"];
        last_state: ContainerState<'a> = ["lastState"];
    }

    /// The state of a container. At most one field is set.
    struct ContainerState: ContainerState {
        waiting: Option<ContainerStateWaiting<'a>> = ["waiting"];
        running: Option<&'a Value> = ["running"];
        terminated: Option<ContainerStateTerminated<'a>> = ["terminated"];
    }

    /// The reason why a container is not running yet.
    struct ContainerStateWaiting: ContainerStateWaiting {
        reason: Option<&'a str> = ["reason"];
        message: Option<&'a str> = ["message"];
    }

    /// The outcome of a terminated container.
    struct ContainerStateTerminated: ContainerStateTerminated {
        container_id: Option<&'a str> = ["containerID"];
        exit_code: Option<i64> = ["exitCode"];
        reason: Option<&'a str> = ["reason"];
        message: Option<&'a str> = ["message"];
        started_at: Option<&'a str> = ["startedAt"];
        finished_at: Option<&'a str> = ["finishedAt"];
    }
}

impl Container<'_> {
    /// Returns whether an init container is a sidecar, which runs alongside the regular containers.
    #[must_use]
    pub fn is_sidecar(self) -> bool {
        self.restart_policy() == Some("Always")
    }
}
