// Package policytest makes seeded random policies for tests. Its functions are pure, and it imports only package policy.
package policytest
