package nat

import (
	"encoding/json"
	"fmt"
	"strings"

	"github.com/overlayd/overlayd/internal/firewall"
	"github.com/overlayd/overlayd/internal/nft"
	"github.com/overlayd/overlayd/internal/printable"
)

// acceptCommand returns the nft command that inserts an accept rule into a chain for each list of keys. All keys of a rule, which are
// iifname or oifname, match the device. The command is in nft's JSON syntax if a name would otherwise be read as syntax.
func acceptCommand(c *firewall.Chain, device string, rules ...[]string) string {
	type object = map[string]any
	family := nft.FamilyName(c.Table.Family)
	var statements []string
	var objects []object
	for _, keys := range rules {
		statement := "insert rule " + c.Nft()
		var exprs []object
		for _, key := range keys {
			statement += fmt.Sprintf(` %s "%s"`, key, device)
			exprs = append(exprs, object{"match": object{"op": "==", "left": object{"meta": object{"key": key}}, "right": device}})
		}
		statements = append(statements, statement+" accept")
		rule := object{"family": family, "table": c.Table.Name, "chain": c.Name, "expr": append(exprs, object{"accept": nil})}
		objects = append(objects, object{"insert": object{"rule": rule}})
	}
	if c.Nft() != "" && !strings.Contains(device, `"`) {
		return "nft " + printable.Shell(strings.Join(statements, "; "))
	}
	text, _ := json.Marshal(object{"nftables": objects}) // maps, lists and strings always encode
	return "nft -j " + printable.Shell(printable.Line(string(text)))
}
