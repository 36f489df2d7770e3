CUT: {from: 1, to: 3}
