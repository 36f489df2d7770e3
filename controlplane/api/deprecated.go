package api

import "github.com/overlayd/overlayd/internal/text/portspec"

// ParseHostPort parses [ADDRESS:]PORT[/PROTOCOL]. It also accepts the ParsePublished form, which listings show.
//
// Deprecated: requests take the text itself, which may also be a range of ports.
func ParseHostPort(s string) (PublishedPort, error) { return onePort(s, portspec.ParseHost) }
