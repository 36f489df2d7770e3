// Package nodebench has the tests of "overlayctl bench --to" and "--listen", which run the real programs on the hosts of a lab.
package nodebench
