services:
  web:
    environment:
      - LEVEL=trace
    ports:
      - 8443:8443
    volumes:
      - cache:/data
    labels:
      tier: public
  worker:
    entrypoint: /bin/other --once
