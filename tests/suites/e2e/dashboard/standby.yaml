name: shop
x-quorate: {standby: {failover: manual}}
services:
  db:
    image: shop/hello:1
    restart: always
    init: true
    volumes: ["database:/data"]
volumes:
  database:
