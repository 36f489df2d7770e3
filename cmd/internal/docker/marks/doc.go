// Package marks names what `overlayctl docker migrate` stores in a Swarm. The command writes it, and the daemons report a migration
// that needs an operator. All names are a stored format. There are no goroutines.
package marks
