package cniconf

// StatusVersion is the first version of CNI with the commands STATUS and GC.
const StatusVersion = "1.1.0"

// Programs returns the names of the plugins that the runtime has to find.
func (c *List) Programs() (names []string) {
	for _, plugin := range c.plugins {
		ipam, _ := plugin["ipam"].(map[string]any)
		for _, kind := range []any{plugin["type"], ipam["type"]} {
			name, _ := kind.(string)
			if name != "" {
				names = append(names, name)
			}
		}
	}
	return names
}

// Portmap returns the entry of that plugin, or nil.
func (c *List) Portmap() map[string]any { return c.plugin("portmap") }

// OfferStatus lets runtimes choose StatusVersion, or ends that. Older runtimes ignore the key. A list that an operator has written stays.
func (c *List) OfferStatus(on bool) {
	const key = "cniVersions"
	offer := []string{StatusVersion}
	if on {
		setDefault(c.keys, key, offer)
	} else if asJSON(c.keys[key]) == asJSON(offer) {
		delete(c.keys, key)
	}
}
