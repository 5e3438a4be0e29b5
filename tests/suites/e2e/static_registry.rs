//! A read-only registry at `127.0.0.1:5000` of one host.

use std::fs;

use quorate_tests::e2e::cluster::DevCluster;

/// Serves the files that `compose/publish` and `compose/publish-archive` write to the cluster's directory.
pub(crate) struct Registry<'a> {
    cluster: &'a DevCluster,
    host: &'a str,
    nginx: String,
}

impl<'a> Registry<'a> {
    pub(crate) fn start(cluster: &'a DevCluster, host: &'a str) -> Self {
        let directory = cluster.directory().display();
        // nginx creates its temporary directories at startup, by default in /var/lib/nginx, which a sandbox lacks.
        let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|module| format!("{module}_temp_path {directory}/temporary;"))
            .join(" ");
        let config = format!(
            "user root; pid {directory}/nginx-{host}.pid; error_log {directory}/nginx.log; events {{}}
            http {{ access_log off; {temporary} server {{
                listen 127.0.0.1:5000; root {directory};
                location = /v2/ {{ return 200; }}
                location ~ /manifests/ {{ default_type application/vnd.docker.distribution.manifest.v2+json; }}
            }} }}"
        );
        fs::write(cluster.directory().join(format!("nginx-{host}.conf")), config).unwrap();
        let nginx = format!("/usr/sbin/nginx -c {directory}/nginx-{host}.conf");
        let _ = cluster.exec_on(host, &nginx).expect_success();
        Self { cluster, host, nginx }
    }
}

impl Drop for Registry<'_> {
    fn drop(&mut self) {
        let _ = self.cluster.exec_on(self.host, &format!("{} -s stop", self.nginx));
    }
}
