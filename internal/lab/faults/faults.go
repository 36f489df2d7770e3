package faults

import _ "embed"

//go:embed fault.sh
var script string

// Script returns a bash script. It breaks the network namespace that it runs in, so run it only in a lab.
func Script() string { return script }
