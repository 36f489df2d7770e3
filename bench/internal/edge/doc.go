// Package edge tests that any host which can dial out is a node, and stays one without a visit.
//
// TestSites draws a manager's site, the sites of two or three workers, and events. No command runs on a worker after its join and its
// container's creation. All containers must talk again within a minute of each event's end.
//
//	draw_test.go     the plan, as a pure function of a seed
//	site_test.go     the internet with its DNS server, and a router and a host for each site
//	cluster_test.go  the daemons, and what the test reads from them
//	traffic_test.go  the containers' datagrams, and the upload that fills a slow line
//	sites_test.go    the events, and what must hold after each
//	names_test.go    a manager at home with a name, and the warnings of clear text
//	idle_test.go     the bytes of an idle worker, in make soak
//
// The daemon has no settings for its timers. An outage therefore outlasts those of paths, sessions and gossip in real time, and does not
// outlast a key or a certificate.
//
// The package has only tests. Those with daemons need root.
package edge
