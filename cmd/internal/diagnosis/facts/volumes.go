package facts

// SharedName stands for the names that lead to the same containers of a network. There are at least two, and one is on this host.
type SharedName struct {
	Network    string
	Names      []string        // the shortest first
	Containers []DataContainer // sorted by node and name
}

// DataContainer is a running container with its local data.
type DataContainer struct {
	Node, Name string
	Volumes    []LocalVolume `json:",omitempty"`
	Unread     string        `json:",omitempty"` // why Volumes may be incomplete

	DockerNetwork string `json:",omitempty"` // Docker's name of the network
	AutoRemove    bool   `json:",omitempty"` // Docker deletes it when it stops
	Restarts      bool   `json:",omitempty"` // Docker starts it with the engine, even after `docker stop`
}

// LocalVolume is a writable volume or folder that only one host has.
type LocalVolume struct {
	Name      string `json:",omitempty"` // "" for a bind mount
	Folder    string `json:",omitempty"` // on the host; "" if Docker has chosen it
	Target    string // in the container
	Anonymous bool   `json:",omitempty"`
}
