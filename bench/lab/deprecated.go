package lab

import (
	"context"

	"github.com/overlayd/overlayd/bench/testbed"
)

// These names moved to package testbed. They remain here for compatibility.

// Deprecated: use package testbed.
type (
	Address          = testbed.Address
	Container        = testbed.Container
	EndpointSpec     = testbed.EndpointSpec
	Family           = testbed.Family
	Host             = testbed.Host
	HostSpec         = testbed.HostSpec
	ICMPFilter       = testbed.ICMPFilter
	Kind             = testbed.Kind
	Lab              = testbed.Lab
	Loss             = testbed.Loss
	Namespace        = testbed.Namespace
	NetworkSpec      = testbed.NetworkSpec
	Options          = testbed.Options
	OverlaydSettings = testbed.OverlaydSettings
	Role             = testbed.Role
	RouterSpec       = testbed.RouterSpec
	Scenario         = testbed.Scenario
	Story            = testbed.Story
	Topology         = testbed.Topology
)

// Deprecated: use package testbed.
const (
	Bridged    = testbed.Bridged
	Direct     = testbed.Direct
	DropAll    = testbed.DropAll
	DropNone   = testbed.DropNone
	DropTooBig = testbed.DropTooBig
	Floating   = testbed.Floating
	IPv4       = testbed.IPv4
	IPv6       = testbed.IPv6
	Kernel     = testbed.Kernel
	Live       = testbed.Live
	Manager    = testbed.Manager
	Narrow     = testbed.Narrow
	Overlayd   = testbed.Overlayd
	Root       = testbed.Root
	Routed     = testbed.Routed
	Shrink     = testbed.Shrink
	Worker     = testbed.Worker
)

// Deprecated: use package testbed.
var (
	ErrExists       = testbed.ErrExists
	ErrNoLab        = testbed.ErrNoLab
	ErrNotPermitted = testbed.ErrNotPermitted
)

// Detached calls testbed.Detached.
//
// Deprecated: use package testbed.
func Detached() ([]string, error) { return testbed.Detached() }

// Down calls testbed.Down.
//
// Deprecated: use package testbed.
func Down(name string) error { return testbed.Down(name) }

// Load calls testbed.Load.
//
// Deprecated: use package testbed.
func Load(nameOrPath string) (Scenario, error) { return testbed.Load(nameOrPath) }

// Names calls testbed.Names.
//
// Deprecated: use package testbed.
func Names() []string { return testbed.Names() }

// OffloadGroups calls testbed.OffloadGroups.
//
// Deprecated: use package testbed.
func OffloadGroups() map[string][]string { return testbed.OffloadGroups() }

// Open calls testbed.Open.
//
// Deprecated: use package testbed.
func Open(name string) (*Lab, error) { return testbed.Open(name) }

// Parse calls testbed.Parse.
//
// Deprecated: use package testbed.
func Parse(text []byte) (Scenario, error) { return testbed.Parse(text) }

// Up calls testbed.Up.
//
// Deprecated: use package testbed.
func Up(ctx context.Context, sc Scenario, o Options) (*Lab, error) { return testbed.Up(ctx, sc, o) }
