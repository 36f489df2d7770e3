// Package attachment has the status of a container's interface, which joins the states of packages sandbox and egress.
// Packages vtep and trace both return it. There is no state and no goroutine. The package must not import vtep.
package attachment
