// Package endpoint is the table of this host's endpoints.
//
// The Table owns one Record for each container interface, the reservations of spare endpoints, the file attachments.json with
// its copy (copy.go), and one lock for all of them.
// A record changes its State only by Next, a pure function of the state and an Event (state.go).
// The table does not call the managers or the VTEP: package agent feeds it events and acts on the states.
// Any goroutine may use a Table. The package starts no goroutine, and must not import agent or ipam.
package endpoint
