# Above the 400 entries of 200 connections, so that those would fit without the chatty client.
LIMIT: {from: 500, to: 700, step: 10}
WHO: {among: [c1, c2, c3, c4]}
