package main

import "fmt"

// engine says which Docker a test finds on its PATH.
type engine string

const (
	ownChoice engine = ""          // each test's own choice: see //test:docker
	installed engine = "installed" // the machine's
	newest    engine = "newest"    // Debian's newest
)

// newestFolder is where .ci/deps puts the programs of the newest engine.
const newestFolder = "/usr/local/lib/overlayd-test-docker"

func parseEngine(name string) (engine, error) {
	e := engine(name)
	if e != ownChoice && e != installed && e != newest {
		return e, fmt.Errorf("%q is no Docker engine; use %s or %s", name, installed, newest)
	}
	return e, nil
}

// enginesOf returns the engines on which a test runs in a tier.
func enginesOf(t test, in tier, chosen engine) []engine {
	switch {
	case t.tier == fast: // it needs only Go
		return []engine{installed}
	case chosen != ownChoice:
		return []engine{chosen}
	case !t.docker:
		return []engine{installed}
	case in == soak:
		return []engine{newest, installed}
	}
	return []engine{newest}
}

// folder returns the folder that has to come first on the PATH, or "".
func (e engine) folder() string {
	if e == newest {
		return newestFolder
	}
	return ""
}
