HOP: {from: 1360, to: 1440, step: 4}
PEER: {from: 2, to: 99}
FLOAT: {from: 100, to: 199}
