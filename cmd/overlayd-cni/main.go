package main

import (
	"fmt"
	"os"

	"github.com/containernetworking/cni/pkg/skel"
	"github.com/containernetworking/cni/pkg/version"

	"github.com/overlayd/overlayd/controlplane/api"
)

func main() {
	if len(os.Args) == 2 && os.Args[1] == "--version" {
		fmt.Println("overlayd-cni", api.VersionLine(api.BuildVersion()))
		return
	}
	if len(os.Args) > 1 {
		if netavark(os.Args[1:], os.Stdin, os.Stdout) != nil {
			os.Exit(1)
		}
		return
	}
	err := skel.PluginMainFuncsWithError(skel.CNIFuncs{Add: add, Check: check, Del: del, GC: gc, Status: status},
		version.All, "CNI overlayd plugin "+api.BuildVersion().Version)
	if err == nil {
		return
	}
	if err.Print() != nil {
		os.Exit(2) // the error could not be sent to the runtime
	}
	os.Exit(1)
}
