#!/bin/sh
# Accepts every visitor as a guest.
printf 'Content-Type: text/plain\r\n\r\n'
echo "welcome, guest"
