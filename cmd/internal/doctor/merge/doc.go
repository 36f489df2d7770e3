// Package merge merges the reports of nodes into one finding for each cause.
//
// A fault between two nodes shows as symptoms on both. Their kinds have an order, causes first, and the first kind that a pair
// has explains its others. The pairs of one kind are then blamed on the node that most of them have in common.
//
// The texts of a symptom may have placeholders, because its observer does not know which node will be blamed:
//
//	{peers}       the other nodes of the pairs
//	{path}        "the path to {peers}", or "from" if only they have measured it
//	{direction}   "inbound from", "outbound to" or "between it and"
//	{down}        that the node is down, or that it is up and cannot reach {peers}
//	{unexamined}  a hint if the firewall of a node has not been read
//
// attempts.go joins what several nodes have seen of one failing connection, and reduces a response to one container.
// split_data.go keeps one finding for a name that several nodes report.
//
// The package makes no system calls and starts no goroutines.
package merge
