package policy

import "net/netip"

// Released returns the addresses whose subject in before does not have them in after. Their connections must be forgotten, or the next
// owner would inherit them. before may be nil.
func Released(before, after *World) (out []netip.Addr) {
	if before == nil {
		return nil
	}
	owners := make(map[netip.Addr]string, len(after.Subjects))
	for i := range after.Subjects {
		for _, a := range after.Subjects[i].Addresses {
			owners[a] = after.Subjects[i].ID
		}
	}
	for i := range before.Subjects {
		for _, a := range before.Subjects[i].Addresses {
			if owners[a] != before.Subjects[i].ID {
				out = append(out, a)
			}
		}
	}
	return out
}
