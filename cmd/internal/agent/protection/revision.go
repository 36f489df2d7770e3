package protection

import "time"

// NextRevision returns the revision for a change that may withdraw a permission. A file that has gone back would count the same
// revisions again, and lose against a copy from before. So the revision is at least the time in milliseconds. If the clock has gone back,
// it still counts up.
func NextRevision(last uint64) uint64 {
	return max(last+1, uint64(max(0, time.Now().UnixMilli())))
}
