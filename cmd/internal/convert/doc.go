// Package convert translates between the replicated state, the API and the types of the VTEP.
//
// The managers validate what the state holds, so the parsers here skip invalid values and return no errors. The package has no
// state and no goroutines. It must not import other packages of cmd.
package convert
