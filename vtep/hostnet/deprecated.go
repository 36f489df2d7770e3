package hostnet

import "github.com/overlayd/overlayd/internal/diagnosis/hostfacts"

// ReadNeighbors returns the tables of IPv4 and IPv6.
//
// Deprecated: the Status of a Host has the tables, and the findings about them.
func ReadNeighbors() ([]Neighbors, error) { return hostfacts.ReadNeighbors() }
