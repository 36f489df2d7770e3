#!/bin/bash
# Opens one connection to web, and logs the answer to one request a second.
exec 3<> /dev/tcp/10.42.0.80/80
while printf 'GET / HTTP/1.1\r\nHost: web\r\n\r\n' >&3; do
  while read -r line <&3 && [[ $line != hello* ]]; do :; done
  printf '%(%T)T %s\n' -1 "$line"
  read -rt 1 <&3 # waits for a second without starting a process
done
