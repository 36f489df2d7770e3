package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/containernetworking/cni/pkg/types"
)

var (
	// ownKeys are those that an operator may set for this plugin.
	ownKeys = []string{"network", "socket", "allowAddresses", "router", "dns", "capabilities"}
	// ownCapabilities are the parts of runtimeConfig that this plugin reads.
	ownCapabilities = []string{"ips", "mac", "portMappings", "aliases"}
	// runtimeKeys come from the CNI specification, or are added by Multus and nerdctl.
	runtimeKeys = []string{
		"cniVersion", "cniVersions", "name", "type", "args", "runtimeConfig", "prevResult", "disableCheck", "disableGC",
		"loadOnlyInlinedPlugins", "deviceID", "pciBusID", "nerdctlID", "nerdctlLabels",
	}
	// foreignKeys maps common keys of other plugins to the reason why they are ignored here.
	foreignKeys = map[string]string{
		"mtu":    "the cluster derives the MTU from its paths, and `overlayctl network create --mtu` sets it",
		"ipam":   "the cluster assigns addresses, and the capability ips requests one",
		"ipmasq": "overlayd masquerades unless the network is internal",
	}
)

// ignoredKeys returns a warning for each configuration key that has no effect. These are not errors, because containers
// with such a configuration must still start.
func ignoredKeys(raw []byte) (warnings []string) {
	var all map[string]any
	if json.Unmarshal(raw, &all) != nil {
		return nil // decode reports it
	}
	for _, key := range slices.Sorted(maps.Keys(all)) {
		is := func(known string) bool { return strings.EqualFold(key, known) } // as encoding/json matches them
		why := foreignKeys[strings.ToLower(key)]
		object, isObject := all[key].(map[string]any)
		switch {
		case is("capabilities"):
			for _, name := range slices.Sorted(maps.Keys(object)) {
				if meant := misspelt(name, ownCapabilities); meant != "" && meant != name {
					warnings = append(warnings, fmt.Sprintf("capability %q is ignored: did you mean %q?", name, meant))
				}
			}
		case slices.ContainsFunc(ownKeys, is), slices.ContainsFunc(runtimeKeys, is):
		case strings.ContainsAny(key, "./"): // a namespaced key, such as cni.dev/valid-attachments
		case why != "" && (all[key] == nil || isObject && len(object) == 0): // runtimes serialize an unset key this way
		case why != "":
			warnings = append(warnings, fmt.Sprintf("key %q is ignored: %s", key, why))
		case misspelt(key, ownKeys) != "":
			warnings = append(warnings, fmt.Sprintf("key %q is ignored: did you mean %q?", key, misspelt(key, ownKeys)))
		default:
			warnings = append(warnings, fmt.Sprintf("key %q is ignored: the keys of overlayd are %s", key, strings.Join(ownKeys, ", ")))
		}
	}
	return warnings
}

// misspelt returns the known word that differs from word only by case, separators or its plural, or "".
func misspelt(word string, known []string) string {
	stem := func(s string) string {
		return strings.TrimRight(strings.NewReplacer("_", "", "-", "", " ", "").Replace(strings.ToLower(s)), "es")
	}
	if i := slices.IndexFunc(known, func(k string) bool { return stem(k) == stem(word) }); i >= 0 {
		return known[i]
	}
	return ""
}

// decode parses a plugin configuration. It reports type errors in JSON terms.
func decode(raw []byte, into *config) error {
	err := json.Unmarshal(raw, into)
	if err == nil {
		return nil
	}
	details := err.Error()
	if e, ok := errors.AsType[*json.UnmarshalTypeError](err); ok && e.Field != "" {
		kinds := map[string]string{
			"array":  "a list",
			"bool":   "true or false",
			"object": "an object",
			"number": "a number",
			"string": "a string",
		}
		got := kinds[e.Value]
		got = cmp.Or(got, "the "+e.Value) // such as "number 70000"
		details = fmt.Sprintf("key %q has %s where it takes %s", strings.TrimPrefix(e.Field, "PluginConf."), got, expected(e.Type))
	}
	return types.NewError(types.ErrDecodingFailure, "the network configuration cannot be read", details)
}

func expected(t reflect.Type) string {
	switch t.Kind() {
	case reflect.Bool:
		return "true or false, without quotes"
	case reflect.String:
		return "a string in quotes"
	case reflect.Slice:
		return "a list in [ ]"
	case reflect.Uint16:
		return "a number up to 65535, without quotes"
	}
	return "an object in { }"
}
