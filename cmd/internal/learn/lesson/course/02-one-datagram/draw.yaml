VNI: {from: 1100000, to: 16000000}
MTU: {from: 1401, to: 1499}
SIZE: {from: 200, to: 900}
# Parts of MAC addresses. Two decimal digits are hexadecimal digits too.
MA: {from: 10, to: 39}
MB: {from: 40, to: 69}
MC: {from: 70, to: 99}
