package scene

import "testing"

func TestDraw(t *testing.T) {
	boxes := []box{{"h1", []string{"c1 10.42.0.1", "eth0 192.0.2.1"}}, {"h2", []string{"eth0 192.0.2.2"}}, {"h3", []string{"eth0"}}}
	want := `┌─ h1 ───────────┐ ┌─ h2 ───────────┐
│ c1 10.42.0.1   │ │                │
│ eth0 192.0.2.1 │ │ eth0 192.0.2.2 │
└────────┬───────┘ └────────┬───────┘
      ┌──┴───── router ─────┘
┌─ h3 ┴┐
│ eth0 │
└──────┘
`
	if got := draw(boxes, " router ", 40); got != want {
		t.Errorf("got\n%s", got)
	}
	want = "┌─ h3 ─┐\n│ eth0 │\n└───┬──┘\n    └ router\n"
	if got := draw(boxes[2:], " router ", 4); got != want {
		t.Errorf("got\n%s", got)
	}
}
