package cause

import (
	"fmt"
	"strings"
)

// PlaceKind is the words with which the text of a place begins.
type PlaceKind string

// The kinds of places that code tells apart. Places travel between nodes as text, so the values do not change.
const (
	PlaceContainer PlaceKind = "container"
	PlacePod       PlaceKind = "pod"
	PlacePathTo    PlaceKind = "path to"
)

// Named returns the text of a place, for a step or a finding. name is a string or an address.
func (k PlaceKind) Named(name any) string { return fmt.Sprintf("%s %v", k, name) }

// Place is where a step happens, or where attempts end.
type Place struct {
	Kind PlaceKind // "" = any other place; Name then has its whole text
	Name string
}

// ParsePlace reads the result of Named, or any other place.
func ParsePlace(text string) Place {
	for _, kind := range []PlaceKind{PlaceContainer, PlacePod, PlacePathTo} {
		if name, is := strings.CutPrefix(text, string(kind)+" "); is {
			return Place{kind, name}
		}
	}
	return Place{Name: text}
}

// IsContainer reports whether the place is a container or a pod.
func (p Place) IsContainer() bool { return p.Kind == PlaceContainer || p.Kind == PlacePod }

// IsZero reports whether no place is given.
func (p Place) IsZero() bool { return p == Place{} }
