name: notes
services:
  web:
    image: shop/hello:1
    restart: always
    init: true
    ports: ["18080:8080"]
    x-quorate: {domain: notes.home.arpa, port: 8080}
    healthcheck: {test: [CMD, sh, -c, "true"], interval: 1s}
  # It has no port, so its Service gets the placeholder.
  store:
    image: shop/hello:1
    restart: always
    stop_grace_period: 1s
    entrypoint: [sh, -c, "echo store is up; sleep 3600"]
    volumes: ["notes-and-their-attachments:/data"]
  # It is due only once a year, so that no run disturbs the steps.
  cleanup:
    image: shop/hello:1
    entrypoint: ["true"]
    x-quorate: {schedule: "0 3 1 1 * Europe/Berlin"}
volumes:
  notes-and-their-attachments:
