#!/bin/sh
# Prints the greeting, and the response of one replica of `hello`.
printf 'Content-Type: text/plain\r\n\r\n'
echo "$GREETING"
fetch hello.greeter.svc.cluster.local 8080 || echo 'no response'
