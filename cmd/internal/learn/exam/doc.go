// Package exam draws exams and grades what students hand in. docs/teaching.md describes it for students and teachers.
//
// An exam is a lesson whose values and faults follow from a seed and a name. A replay has two processes. The checker runs in a
// userns.Space. It starts the other one in a userns.Jail, where that builds the hosts and later becomes the student's script. So
// the hosts belong to the script, and the checker can enter them, but the script cannot reach the checker.
//
//   - exam.go: the draw, and the texts for the student and the teacher
//   - lesson/: the intact hosts, and the goals and rules as steps
//   - faults.yaml: the catalogue
//   - submission.go: reading a student's folder
//   - replay.go: the checker and the jailed process
//   - grade.go: points
//   - results.go: CSV and JSON
//
// Goroutines: a replay has one for each check that runs, and a timer that stops the script.
package exam
