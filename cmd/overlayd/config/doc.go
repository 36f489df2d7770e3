// Package config parses and validates overlayd's YAML configuration file.
//
// Parsing is strict. An unknown or duplicate key, a wrong type or an invalid value is an *Error that names the line or
// flag and suggests a fix. The VTEP detects runtime problems, such as a device or port in use or a missing route to a
// peer. Config.At adds the line to those errors.
//
// internal/text/yamlfile decodes by the `yaml` tags of Config, and decode.go adds this package's own types. check.go and
// network.go hold the rules.
//
// Concurrency: a *Config is not changed after Load and may be read by many goroutines. There are no
// goroutines here. The package must not import controlplane.
package config
