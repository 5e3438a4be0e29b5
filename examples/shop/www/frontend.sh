#!/bin/sh
# The shop's front page: a greeting from the ConfigMap and the responses of the other two services,
# which it resolves by name.
printf 'Content-Type: text/plain\r\n\r\n'
cat /etc/shop/greeting
echo "auth:  $(fetch auth.default.svc.cluster.local || echo 'no response')"
echo "hello: $(fetch hello.default.svc.cluster.local || echo 'no response')"
