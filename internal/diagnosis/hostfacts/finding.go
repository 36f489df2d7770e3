package hostfacts

// Finding is a problem of the host's network.
type Finding struct {
	Check   string // name of the check, such as conntrack_full
	Lost    bool   // packets are lost now; otherwise they may be
	Problem string // what is wrong
	Effect  string // its consequence
	Remedy  string // how to fix it
}

// String returns the finding as one line.
func (f Finding) String() string {
	line := f.Problem
	if f.Effect != "" {
		line += "; " + f.Effect
	}
	return line + ": " + f.Remedy
}
