#!/bin/sh
# Prints the name of the responding pod, which is also its hostname.
printf 'Content-Type: text/plain\r\n\r\n'
echo "hello from $(hostname)"
