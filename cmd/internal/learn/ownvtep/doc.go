// Package ownvtep runs and tests a VTEP that a student has written, in any language.
//
// The program runs on the first host of a lab. The kernel's VXLAN device and overlayd are its peers. It gets a TAP as
// descriptor 3, and TAP, VNI and PEERS in its environment. It has no capabilities, and a PID namespace of its own, so that
// all its processes end together.
//
// Check tests the program in stages. It sends numbered frames and captures what the program makes of them on eth0 and on
// the TAP. A frame counts as dropped once a later frame has passed the same way. Run only runs the program.
//
//	check.go      Check and Run
//	command.go    the shell commands vtep and skeleton
//	stages.go     what each stage sends and expects
//	trial.go      one run of the program: sending and waiting
//	recorder.go   what became of each frame
//	diagnose.go   what is wrong with it, in words
//	site.go       the hosts, the TAP and the sockets on them
//	process.go    starting and stopping the program
//	watchdog.go   its limits
//	output.go     the end of its output
//	skeleton.go   the skeletons and solutions in _programs
//
// # Concurrency
//
// One Check or Run can use a lab at a time; a second one reports that the TAP is busy. Goroutines: parent (owns the thread
// that started the program, and waits for it), watchdog, a reader for each capture, and the output copier of os/exec. All
// have ended when Check or Run returns.
//
// Linux only. The package must not import the lesson engine.
package ownvtep
