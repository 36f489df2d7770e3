package load

import (
	"runtime"

	"golang.org/x/sys/unix"
)

// stayOnHalf confines the goroutine to the even (0) or odd (1) cores of the process, and returns a function that undoes that.
// In a lab, both ends would otherwise share a core part of the time, which those on real hosts never do.
func stayOnHalf(which int) (release func()) {
	runtime.LockOSThread()
	var all, half unix.CPUSet
	if unix.SchedGetaffinity(0, &all) != nil {
		return runtime.UnlockOSThread
	}
	for cpu, n := 0, 0; n < all.Count(); cpu++ {
		if all.IsSet(cpu) {
			if n%2 == which {
				half.Set(cpu)
			}
			n++
		}
	}
	_ = unix.SchedSetaffinity(0, &half) // fails if there is only one core
	return func() {
		_ = unix.SchedSetaffinity(0, &all)
		runtime.UnlockOSThread()
	}
}
