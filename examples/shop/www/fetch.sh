#!/bin/sh
# fetch NAME [PORT]: prints the page of the named service. `wget` in static busybox cannot resolve
# names, so this script resolves the name first and then connects.
address=$(nslookup -type=a "$1" | sed -n 's/^Address: //p' | head -n 1)
[ -n "$address" ] || { echo "fetch: failed to resolve $1" >&2; exit 1; }
printf 'GET / HTTP/1.0\r\nHost: %s\r\n\r\n' "$1" | nc -w 3 "$address" "${2:-80}" >/tmp/response.$$
sed '1,/^\r*$/d' /tmp/response.$$
grep -q ' 200 ' /tmp/response.$$
status=$?
rm -f /tmp/response.$$
exit $status
