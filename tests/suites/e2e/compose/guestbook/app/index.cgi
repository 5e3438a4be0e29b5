#!/bin/sh
# Adds the query string to the guestbook, and lists all entries.
printf 'Content-Type: text/plain\r\n\r\n'
psql --quiet --tuples-only --no-align --set name="$QUERY_STRING" <<'END' 2>&1
insert into entries select :'name' where :'name' <> '';
select 'signed by ' || name from entries;
END
