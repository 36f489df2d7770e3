// Package policyfile parses the policies of bridged networks: the files of `overlayctl policy apply`, the label of a container, and
// the form in which the cluster stores both. docs/reference/policy.md has the syntax.
//
// Its selectors only test for equality. A subject whose labels are not known yet thus gains nothing.
//
// The functions are pure. The package imports packages policy and yamlfile.
package policyfile
