#!/bin/bash
# The student does the breaking. A new manager gets its vote after a few seconds, and no election can succeed before that.
for h in h1 h2 h3; do
	until [[ $(on $h overlayctl cluster status) != *"not vote"* && $(timeline get voters --wait 60s) = "h1 h2 h3" ]]; do sleep 0.1; done
done
on h4 overlayctl node ls --format '{{.Id}}' | sort > members
