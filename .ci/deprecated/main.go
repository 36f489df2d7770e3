package main

import (
	"fmt"
	"os"
)

const daemon = "./cmd/overlayd"

func main() {
	findings, err := check(".", daemon)
	if err != nil {
		fmt.Fprintln(os.Stderr, "deprecated:", err)
		os.Exit(2)
	}
	if len(findings) == 0 {
		return
	}
	for _, finding := range findings {
		fmt.Println(finding)
	}
	fmt.Println("the daemon does not compile without deprecated*.go; call the successor, or move the code to a file named for its job")
	os.Exit(1)
}
