# Each student gets their own values: from a range, or from a list such as {among: [h1, h2]}.
VNI: {from: 100, to: 499}
WRONG: {from: 500, to: 999}
