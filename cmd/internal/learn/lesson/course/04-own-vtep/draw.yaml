# 0x120113 to 0x12ff13: the first and the last byte differ, so the wrong byte order never passes.
VNI: {from: 1179923, to: 1244947, step: 256}
NET: {from: 20, to: 250}
