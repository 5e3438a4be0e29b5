"""spark-submit starts a job from outside the cluster. An executor is killed while it holds shuffle data."""

import subprocess

from harness import DIRECTORY, ROOT, Cluster, Failure, command, expect, wait_for

EXECUTORS = "spark-role=executor"
SETTINGS = {
    "spark.executor.instances": "2",
    "spark.kubernetes.container.image": "apps:1",
    "spark.kubernetes.driver.pod.name": "driver",
    "spark.kubernetes.executor.volumes.persistentVolumeClaim.spark-local-dir-1.mount.path": "/scratch",
    "spark.kubernetes.executor.volumes.persistentVolumeClaim.spark-local-dir-1.options.claimName": "OnDemand",
    "spark.kubernetes.executor.volumes.persistentVolumeClaim.spark-local-dir-1.options.storageClass": "local",
    "spark.kubernetes.executor.volumes.persistentVolumeClaim.spark-local-dir-1.options.sizeLimit": "1Gi",
}
for role in ("driver", "executor"):
    SETTINGS[f"spark.kubernetes.{role}.podTemplateFile"] = "/tmp/spark-pod.yaml"
    SETTINGS[f"spark.kubernetes.{role}.request.cores"] = "100m"
    SETTINGS[f"spark.kubernetes.{role}.volumes.hostPath.usr.mount.path"] = "/usr"
    SETTINGS[f"spark.kubernetes.{role}.volumes.hostPath.usr.options.path"] = f"{ROOT}/usr"


def submit(cluster: Cluster) -> subprocess.Popen[bytes]:
    command("mount", "--types", "proc", "proc", ROOT / "proc")
    command("mount", "--rbind", "/dev", ROOT / "dev")
    command("mount", "--types", "tmpfs", "tmpfs", ROOT / "tmp")
    command("cp", DIRECTORY / "spark-pod.yaml", ROOT / "tmp")
    kubeconfig = cluster.quorate("kubeconfig")
    (ROOT / "tmp/kubeconfig").write_text(kubeconfig)
    server = kubeconfig.partition("server:")[2].split()[0].strip('"')
    environment = ["PATH=/usr/bin", "KUBECONFIG=/tmp/kubeconfig", "SPARK_LOCAL_IP=127.0.0.1"]
    arguments = ["--master", f"k8s://{server}", "--deploy-mode", "cluster"]
    for name, value in SETTINGS.items():
        arguments += ["--conf", f"{name}={value}"]
    program = ["/usr/local/spark/bin/spark-submit", *arguments, "local:///files/spark_job.py"]
    with (cluster.logs / "spark-submit.log").open("w") as log:
        words = ["chroot", ROOT, "env", "--ignore-environment", "SPARK_HOME=/usr/local/spark", *environment, *program]
        return subprocess.Popen(words, stdout=log, stderr=log)


def run(cluster: Cluster) -> str:
    cluster.apply("spark.yaml")
    cluster.quorate("create", "configmap", "spark", f"--from-file={DIRECTORY / 'spark_job.py'}")
    submission = submit(cluster)
    wait_for("the driver", lambda: submission.poll() is not None or cluster.ready_pods("spark-role=driver"))
    if submission.poll() is not None:
        raise Failure(f"spark-submit exited early with {submission.returncode}")
    victim = cluster.wait_for_pods(EXECUTORS, 2)[0]
    wait_for("the first result", lambda: "first result" in cluster.quorate("logs", "driver"))
    if not cluster.shell(victim, "find /scratch -name 'shuffle_*.data'"):
        raise Failure(f"the volume of {victim} has no shuffle data")

    cluster.quorate("delete", "pod", victim, "--force", "--grace-period=0")
    cluster.wait_for_pods(EXECUTORS, 2)
    cluster.shell("driver", "touch /tmp/continue")

    wait_for("the end of spark-submit", lambda: submission.poll() is not None)
    expect("the exit code of spark-submit", submission.returncode, 0)
    expect("the driver's phase", cluster.get("pod", "driver")["status"]["phase"], "Succeeded")
    report = cluster.quorate("logs", "driver").partition("second result: ")[2].splitlines()[0]
    version, total = report.split()
    expect("the sum", int(total), sum(range(1_000_000)))
    wait_for("the executors' deletion", lambda: not cluster.get("pods", "-l", EXECUTORS)["items"])
    return f"{version}: the sum of 1,000,000 shuffled rows is correct after the loss of 1 of 2 executors"
