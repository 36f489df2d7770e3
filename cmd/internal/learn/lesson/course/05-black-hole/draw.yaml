HOP: {from: 1341, to: 1439}
