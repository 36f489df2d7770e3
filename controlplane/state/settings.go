package state

import (
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// settings are the choices that hold for the whole cluster. The zero value has the defaults.
type settings struct {
	encryptNetworks bool
}

func settingsOf(m *statev1.Settings) settings {
	return settings{encryptNetworks: m.GetEncryptNetworks()}
}

func (s settings) message() *statev1.Settings {
	return &statev1.Settings{EncryptNetworks: s.encryptNetworks}
}

// stored returns the settings for a snapshot. The defaults are left out, so that earlier releases read the same bytes.
func (s settings) stored() *statev1.Settings {
	if s == (settings{}) {
		return nil
	}
	return s.message()
}

// digest is 0 for the defaults, which earlier releases have.
func (s settings) digest() uint64 {
	if s == (settings{}) {
		return 0
	}
	return make(form, 0, 64).text("settings").later("encrypt networks", yes(s.encryptNetworks)).sum()
}

// putSettings stores settings, and returns a function that reverts that.
func (c *content) putSettings(s settings) (undo func()) {
	old := c.settings
	c.settings = s
	c.nodeSum += s.digest() - old.digest()
	return func() { c.putSettings(old) }
}

func (c *command) updateSettings(k *statev1.UpdateSettings) *refusal {
	s := c.settings
	if k.EncryptNetworks != nil {
		s.encryptNetworks = *k.EncryptNetworks
	}
	c.changeSettings(s)
	return nil
}

func (c *command) changeSettings(s settings) {
	if s == c.settings {
		return
	}
	c.putSettings(s)
	c.deltas = append(c.deltas, &statev1.Delta{Index: c.index, Settings: s.message()})
}

// Settings returns the settings of the cluster. The result is never nil.
func (t *Tables) Settings() *statev1.Settings {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.c.settings.message()
}
