TAG: {from: 10, to: 99}   # the fifth byte of every MAC address
ASKER: {from: 1, to: 4}   # the host whose flood list has a gap
GAP: {from: 0, to: 2}     # which of the other three is missing
PINNED: {from: 1, to: 4}  # the host with the static entry; db moves from the next host to the one after
