package main

import (
	"fmt"
	"go/types"
	"maps"
	"slices"
	"strings"
)

// listFile names what was exported since the last release, with the reasons.
const listFile = ".ci/api/added.txt"

// names returns the exported names, without the module's path: `vtep.VTEP`, `vtep.VTEP.Apply`. The fields and
// methods of an internal type count as those of its alias.
func (m *module) names() (map[string]types.Object, error) {
	all := map[string]types.Object{}
	for _, path := range m.paths {
		p, err := m.importer.Import(path)
		if err != nil {
			return nil, err
		}
		for _, name := range p.Scope().Names() {
			o := p.Scope().Lookup(name)
			if !o.Exported() {
				continue
			}
			name = strings.TrimPrefix(path, m.path+"/") + "." + name
			all[name] = o
			if t, isType := o.(*types.TypeName); isType && (!t.IsAlias() || m.hidden(t.Type()) != nil) {
				for _, member := range members(t.Type()) {
					all[name+"."+member.Name()] = member
				}
			}
		}
	}
	return all, nil
}

// hidden returns the declaration of an internal or unexported type of the module, or nil.
func (m *module) hidden(t types.Type) *types.TypeName {
	n, ok := types.Unalias(t).(*types.Named)
	if !ok || n.Obj().Pkg() == nil {
		return nil
	}
	path := n.Obj().Pkg().Path()
	if !strings.HasPrefix(path+"/", m.path+"/") || n.Obj().Exported() && slices.Contains(m.paths, path) {
		return nil
	}
	return n.Obj()
}

// members returns the exported methods and fields of a type, including those promoted from unexported embedded structs.
func members(t types.Type) (out []types.Object) {
	out = fields(t, map[types.Type]bool{})
	if !types.IsInterface(t) {
		t = types.NewPointer(t)
	}
	for m := range types.NewMethodSet(t).Methods() {
		out = append(out, m.Obj())
	}
	return slices.DeleteFunc(out, func(o types.Object) bool { return !o.Exported() })
}

func fields(t types.Type, seen map[types.Type]bool) (out []types.Object) {
	if p, ok := t.(*types.Pointer); ok {
		t = p.Elem()
	}
	s, ok := t.Underlying().(*types.Struct)
	if !ok || seen[t] {
		return nil
	}
	seen[t] = true
	for f := range s.Fields() {
		out = append(out, f)
		if f.Embedded() && !f.Exported() {
			out = append(out, fields(f.Type(), seen)...)
		}
	}
	return out
}

// added returns the sorted names that are in now but not in old, except in generated files.
func added(old, now *module) ([]string, error) {
	was, err := old.names()
	if err != nil {
		return nil, err
	}
	is, err := now.names()
	if err != nil {
		return nil, err
	}
	maps.DeleteFunc(is, func(name string, o types.Object) bool { return was[name] != nil || now.generated(o) })
	return slices.Sorted(maps.Keys(is)), nil
}

// checkList compares the text of listFile with the added names. It returns the names that the list lacks, and what else
// is wrong with it.
func checkList(list string, added []string) (missing, findings []string) {
	missing = slices.Clone(added)
	reason := false
	for i, line := range strings.Split(list, "\n") {
		report := func(text string) { findings = append(findings, fmt.Sprintf("%s:%d: %s %s", listFile, i+1, line, text)) }
		switch at := slices.Index(missing, line); {
		case line == "" || line[0] == '#':
			reason = line != "" && (reason || strings.Trim(line, "# ") != "")
		case at < 0:
			report("is listed twice, is released or does not exist; delete the line")
		default:
			missing = slices.Delete(missing, at, at+1)
			if !reason {
				report("has no reason; begin its group with a line `# why`")
			}
		}
	}
	return missing, findings
}
