// Package manual tests the commands of the manual. It reads them from the pages, and runs them on hosts of the rig.
//
// TestTutorial and the tests of the README use new hosts, and compare the output with the page. The soak repeats the tutorial under
// systemd, after each way to install overlayd that docs/install.md describes.
//
// TestUsedHosts follows the tutorial and the guides for Docker, Swarm and NAT on hosts that are already in use:
//
//	used_draw_test.go     what a host already has, drawn by a seed
//	used_build_test.go    how a host gets that
//	used_guides_test.go   the steps of each guide
//	used_traffic_test.go  the lookups and connections that must pass in the end
//	used_verdict_test.go  the oracle
//
// TestReachability checks how filters between the hosts change the class of a node.
//
// The package also holds docs/architecture.md against the tree. It has only tests. Those that run commands need root.
package manual
