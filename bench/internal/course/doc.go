// Package course has the end-to-end tests of `overlayctl learn`, and of `overlayctl lab` without root. They run the real programs as
// unprivileged users. They need root themselves, to become those users and to give them an open /dev/net/tun.
package course
