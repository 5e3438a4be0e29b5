# A Compose project without health checks. Files in /tmp of a container make it misbehave.
name: store
x-box: &box
  image: shop/hello:1
  restart: always
  stop_grace_period: 1s
  cap_add: [NET_ADMIN]
services:
  web:
    <<: *box
    command: [sh, -c, "rm -f /tmp/*; nc -ll -p 8080 -e sh /web & echo $$! >/tmp/server; exec sleep 1000000"]
    configs: [web]
    deploy: {replicas: 3}
    depends_on: [db]
    ports: ["8090:8080"]
    x-quorate: {domain: store.home.arpa, port: 8080}
  db:
    <<: *box
    command: [sh, -c, "rm -f /tmp/*; nc -ll -p 5432 -e sh /db & echo $$! >/tmp/server; exec sleep 1000000"]
    configs: [db]
    volumes: ["data:/data"]
volumes:
  data:
configs:
  web:
    content: |
      while read -r line && [ "$${#line}" -gt 1 ]; do :; done
      [ -e /tmp/hangs ] && exec sleep 60
      status=500
      [ ! -e /tmp/fails ] && [ "$$(busybox timeout 3 nc db 5432 </dev/null)" = stored ] && status=200
      printf 'HTTP/1.1 %s -\r\nContent-Length: 0\r\nConnection: close\r\n\r\n' "$$status"
  db:
    content: |
      [ -e /tmp/hangs ] && exec sleep 60
      [ ! -e /tmp/fails ] && echo order >>/data/orders && echo stored
