// Package manual tests the commands in README.md and docs/tutorial.md. It reads them from the pages and runs them on testbed hosts.
// The soak repeats the tutorial under systemd, after each way to install overlayd that docs/install.md describes.
//
// It also holds docs/architecture.md against the tree.
//
// The package has only tests. Those that run commands need root.
package manual
