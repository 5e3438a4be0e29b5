# A service whose data outlasts its machine. `examples/shop/images` builds the image.
name: orders
x-quorate: {standby: true}
services:
  db:
    image: shop/hello:1
    entrypoint: [sleep, 365d]
    init: true
    user: root
    restart: always
    volumes: [data:/data]
volumes:
  data:
