package pathmtu

import (
	"time"
)

const outstandingFor = 4 * time.Second // later acknowledgements are ignored

// flight is a probe that is not yet acknowledged.
type flight struct {
	candidate    *candidate
	search       *Search
	probe        Probe
	countsAsLoss bool // counts towards the loss statistics
	zero         bool // it has no checksum, and is not part of the search
}

// current reports whether the probe's candidate and search are still active.
func (f *flight) current() bool { return f.candidate.search == f.search && !f.candidate.gone }

// flights holds the outstanding probes.
type flights struct {
	byNonce map[uint64]flight
	oldest  []expiry // in the order in which they were sent
}

type expiry struct {
	nonce uint64
	at    time.Time
}

// add records a probe. It returns false if the nonce is in use.
func (fs *flights) add(nonce uint64, f flight) bool {
	if _, used := fs.byNonce[nonce]; used {
		return false
	}
	fs.byNonce[nonce] = f
	fs.oldest = append(fs.oldest, expiry{nonce, f.probe.Sent.Add(outstandingFor)})
	return true
}

func (fs *flights) find(nonce uint64) (f flight, ok bool) {
	f, ok = fs.byNonce[nonce]
	return f, ok
}

func (fs *flights) remove(nonce uint64) { delete(fs.byNonce, nonce) }

// expire removes the probes that have timed out, and returns their number.
func (fs *flights) expire(now time.Time) (lost uint64) {
	for len(fs.oldest) > 0 && !now.Before(fs.oldest[0].at) {
		if f, out := fs.find(fs.oldest[0].nonce); out {
			f.recordOutcome(now, true)
			fs.remove(fs.oldest[0].nonce)
			lost++
		}
		fs.oldest = fs.oldest[1:]
	}
	return lost
}
