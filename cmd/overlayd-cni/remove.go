package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/containernetworking/cni/pkg/skel"
	"github.com/vishvananda/netlink"

	settings "github.com/overlayd/overlayd/cmd/overlayd/config"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/vtep/link"
)

// collectTime is how long GC waits for the daemon, which looks for deleted namespaces every 5 s.
const collectTime = 6 * time.Second

// openLeniently is open for commands that clean up. They have to work with a configuration that ADD has refused.
func openLeniently(a *skel.CmdArgs) *session {
	c := new(config)
	_ = json.Unmarshal(a.StdinData, c) // it skips values of the wrong type; skel has checked the syntax and the name
	return &session{
		config: c,
		client: api.NewClient(cmp.Or(c.Socket, settings.DefaultSocket)),
		end:    attachmentEnd(c.Name, a.ContainerID, a.IfName),
	}
}

// del detaches a container. It succeeds even if the endpoint or the daemon is missing, because the daemon later removes
// endpoints whose container is gone.
func del(a *skel.CmdArgs) error {
	s := openLeniently(a)
	defer s.client.Close()
	return s.disconnect()
}

// disconnect removes the endpoint of the attachment, on whichever network: the configuration may have changed since ADD.
func (s *session) disconnect() error {
	ctx, cancel := context.WithTimeout(context.Background(), delTime)
	defer cancel()
	all, err := s.endpoints(ctx, "", func(name string) bool { return strings.HasSuffix(name, s.end) })
	if err != nil {
		return forgiven("look for the container's endpoint in overlayd", err)
	}
	return s.remove(ctx, all)
}

// gc removes the stale attachments of one configuration list. The runtime's valid attachments cover only that list and that runtime,
// so an endpoint that is not among them may well be in use.
func gc(a *skel.CmdArgs) error {
	s := openLeniently(a)
	defer s.client.Close()
	// A partially decoded list would make GC remove valid attachments.
	var attachments struct {
		Valid json.RawMessage `json:"cni.dev/valid-attachments"`
	}
	err := json.Unmarshal(a.StdinData, &attachments)
	if err == nil && attachments.Valid != nil {
		err = json.Unmarshal(attachments.Valid, &s.ValidAttachments)
	}
	if err != nil {
		return decode(a.StdinData, new(config))
	}
	if s.Network == "" {
		return nil // ADD refuses such a list
	}
	valid := map[string]bool{}
	for _, v := range s.ValidAttachments {
		valid[attachmentEnd(s.Name, v.ContainerID, v.IfName)] = true
	}
	return s.collect(valid)
}

// collect removes the stale endpoints, except those whose names end in a key of valid.
//
// Only the daemon can tell whether a namespace without a path still has processes. So collect leaves such an endpoint alone, and
// waits up to collectTime for the daemon to remove it.
func (s *session) collect(valid map[string]bool) error {
	ctx, cancel := context.WithTimeout(context.Background(), collectTime+delTime)
	defer cancel()
	unknownToRuntime := func(name string) bool { return !valid[name[len(name)-len(s.end):]] }
	deadline := time.Now().Add(collectTime)
	for {
		candidates, err := s.endpoints(ctx, s.Network, unknownToRuntime)
		if err != nil {
			return forgiven("list the endpoints on network "+s.Network+" of overlayd", err)
		}
		var stale []*overlaydv1.Endpoint
		waitForDaemon := false
		for _, e := range candidates {
			isStale, err := s.isStale(e)
			if isStale {
				stale = append(stale, e)
			}
			if errors.Is(err, link.ErrNoNamespace) {
				waitForDaemon = true
			}
		}
		if err := s.remove(ctx, stale); err != nil {
			return err
		}
		if !waitForDaemon || time.Now().After(deadline) {
			return nil
		}
		time.Sleep(retryPause)
	}
}

// isStale reports whether an endpoint that the runtime does not know is safe to remove: it has had no interface since a reboot, or this
// list made it and nothing runs in its namespace.
func (s *session) isStale(e *overlaydv1.Endpoint) (bool, error) {
	if e.GetNetns() == "" {
		return e.GetStatus() == api.EndpointDetached, nil // or else it is being attached
	}
	own := false
	err := withLink(e.GetNetns(), e.GetInterface(), func(l netlink.Link) error {
		own = l.Attrs().Alias == listMark(s.Name)
		return nil
	})
	return own && !hasProcess(e.GetNetns()), err
}

func (s *session) remove(ctx context.Context, all []*overlaydv1.Endpoint) error {
	var errs []error
	for _, e := range all {
		_, err := s.client.RemoveEndpoint(ctx, &overlaydv1.RemoveEndpointRequest{Network: e.GetNetworkId(), Endpoint: e.GetId()})
		errs = append(errs, forgiven("remove endpoint "+e.GetName()+" of overlayd", err))
	}
	return errors.Join(errs...)
}

// forgiven is like failed, but returns nil if the runtime has nothing left to do: the endpoint is already gone, or the
// daemon will remove it later.
func forgiven(doing string, err error) error {
	if err == nil {
		return nil
	}
	kind, _ := api.Info(err)
	_, absent := errors.AsType[*api.DialError](err)
	if absent || errors.Is(err, context.DeadlineExceeded) || slices.Contains([]api.Kind{
		overlaydv1.ErrorInfo_KIND_NOT_FOUND, overlaydv1.ErrorInfo_KIND_NOT_MEMBER, overlaydv1.ErrorInfo_KIND_UNAVAILABLE,
	}, kind) {
		return nil
	}
	return failed(doing, err)
}
