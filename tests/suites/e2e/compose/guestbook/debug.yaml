services:
  debug:
    image: guestbook/nginx:1
    command: sleep 1h
    init: true
    networks: [front]
