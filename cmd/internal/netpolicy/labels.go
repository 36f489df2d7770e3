package netpolicy

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/internal/policy"
)

// maxLabels is how many labels `overlayctl endpoint` gives an endpoint.
const maxLabels = 48

// EditLabels returns the labels after a request whose syntax the API has checked, or an error of the API.
func EditLabels(old policy.Labels, set, remove []string) (policy.Labels, error) {
	labels := policy.Labels{}
	maps.Copy(labels, old)
	for i, key := range remove {
		if _, has := labels[key]; !has {
			return nil, api.Errorf(api.NotFound, fmt.Sprintf("remove_labels[%d]", i), "it has no label %.80q: "+
				"see `overlayctl endpoint ls -o json`", key)
		}
		delete(labels, key)
	}
	for _, text := range set {
		key, value, _ := strings.Cut(text, "=")
		labels[key] = value
	}
	switch {
	case len(labels) > maxLabels:
		return nil, api.Errorf(api.Invalid, "labels", "%d labels are too many: give at most %d", len(labels), maxLabels)
	case len(labels) == 0:
		return nil, nil
	}
	return labels, nil
}

// LabelTexts returns labels as a sorted list of KEY=VALUE. only selects keys; nil = all.
func LabelTexts(labels policy.Labels, only map[string]bool) (texts []string) {
	for key, value := range labels {
		if only == nil || only[key] {
			texts = append(texts, key+"="+value)
		}
	}
	slices.Sort(texts)
	return texts
}
