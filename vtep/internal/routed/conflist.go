package routed

import (
	"encoding/json"
	"io"
	"os"

	"golang.org/x/sys/unix"
)

const maxConflist = 1 << 20

// settings are the keys of the plugin ptp that the host's rules depend on.
type settings struct {
	noMasquerade   bool // "ipMasq": false
	ptpMasquerades bool // "ipMasq": true
	blockMetadata  bool // "overlaydBlockMetadata": true, which Kubernetes and the hosts of earlier releases lack
}

// readSettings reads a conflist. If that fails, it returns the strictest settings.
func readSettings(conflist string) (s settings) {
	var list struct {
		Plugins []struct{ Type, IPMasq, OverlaydBlockMetadata any }
	}
	f, err := os.OpenFile(conflist, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err == nil {
		defer f.Close()
		err = json.NewDecoder(io.LimitReader(f, maxConflist)).Decode(&list)
	}
	if err != nil {
		return settings{ptpMasquerades: true, blockMetadata: true}
	}
	for _, p := range list.Plugins {
		if p.Type == "ptp" {
			s = settings{noMasquerade: p.IPMasq == false, ptpMasquerades: p.IPMasq == true, blockMetadata: p.OverlaydBlockMetadata == true}
		}
	}
	return s
}
