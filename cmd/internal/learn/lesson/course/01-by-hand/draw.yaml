VNI: {from: 1000, to: 9999}
NET: {from: 16, to: 99}
PEER: {from: 2, to: 99}
