PORT: {from: 42000, to: 59999}
FIRST: {among: [c1, c2]}
SECOND: {among: [c3, c4]}
OLD: {among: [backup, builder, legacy, sandbox, staging]}
