VNI: {from: 1000, to: 9999}
WORD: {among: [aster, clover, dahlia, lupin, poppy, tulip]}
PIN: {from: 1000, to: 9999}
