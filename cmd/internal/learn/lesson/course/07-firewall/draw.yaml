RULE: {from: 100, to: 890, step: 10}  # the rules have the numbers after this one
ADMIN: {from: 9000, to: 9699}         # overlayd has 9789 for its metrics
