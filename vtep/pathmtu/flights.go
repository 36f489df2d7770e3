package pathmtu

import (
	"time"
)

const (
	outstandingFor = 4 * time.Second // then a probe counts as lost, unless its path is congested
	rememberedFor  = maxTimeout      // later acknowledgements are ignored
)

// flight is a probe that is not yet acknowledged.
type flight struct {
	candidate    *candidate
	search       *Search
	probe        Probe
	countsAsLoss bool // counts towards the loss statistics
	zero         bool // it has no checksum, and is not part of the search
	writtenOff   bool // it has been counted as lost
}

// current reports whether the probe's candidate and search are still active.
func (f *flight) current() bool { return f.candidate.search == f.search && !f.candidate.gone }

// flights holds the outstanding probes.
type flights struct {
	byNonce map[uint64]flight
	oldest  []departure // in the order in which they were sent
	late    []departure // those that were unanswered after outstandingFor
}

type departure struct {
	nonce uint64
	sent  time.Time
}

// add records a probe. It returns false if the nonce is in use.
func (fs *flights) add(nonce uint64, f flight) bool {
	if _, used := fs.byNonce[nonce]; used {
		return false
	}
	fs.byNonce[nonce] = f
	fs.oldest = append(fs.oldest, departure{nonce, f.probe.Sent})
	return true
}

// find returns a probe that has not been written off.
func (fs *flights) find(nonce uint64) (f flight, ok bool) {
	f, ok = fs.byNonce[nonce]
	return f, ok && !f.writtenOff
}

func (fs *flights) remove(nonce uint64) { delete(fs.byNonce, nonce) }

// expire counts the probes that have timed out, and removes those that are too old for a late acknowledgement.
func (fs *flights) expire(now time.Time) (lost uint64) {
	for len(fs.oldest) > 0 && now.Sub(fs.oldest[0].sent) >= outstandingFor {
		next := fs.oldest[0]
		fs.oldest = fs.oldest[1:]
		f, out := fs.find(next.nonce)
		if !out {
			continue
		}
		fs.late = append(fs.late, next)
		if !f.search.rtt.congested() {
			f.recordOutcome(now, true)
			f.writtenOff = true
			fs.byNonce[next.nonce] = f
			lost++
		}
	}
	for len(fs.late) > 0 && now.Sub(fs.late[0].sent) >= rememberedFor {
		if f, out := fs.find(fs.late[0].nonce); out {
			f.recordOutcome(now, true)
			lost++
		}
		fs.remove(fs.late[0].nonce)
		fs.late = fs.late[1:]
	}
	return lost
}

// pending reports whether expire has anything left to do.
func (fs *flights) pending() bool { return len(fs.oldest)+len(fs.late) > 0 }
