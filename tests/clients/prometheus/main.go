// Command discover runs Prometheus' own Consul discovery in a separate process. Its configuration is
// a list of consul_sd_configs, and it writes the targets to a file for file_sd_configs. It is needed
// because Debian builds its prometheus without this discovery.
//
//	discover CONSUL_SD_CONFIGS.yml TARGETS.json
package main

import (
	"context"
	"encoding/json"
	"log"
	"log/slog"
	"os"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/discovery"
	"github.com/prometheus/prometheus/discovery/consul"
	"github.com/prometheus/prometheus/discovery/targetgroup"
	"go.yaml.in/yaml/v2"
)

type entry struct {
	Targets []string       `json:"targets"`
	Labels  model.LabelSet `json:"labels"`
}

func main() {
	text, err := os.ReadFile(os.Args[1])
	fatal(err)
	var configs []*consul.SDConfig
	fatal(yaml.UnmarshalStrict(text, &configs))
	updates := make(chan []*targetgroup.Group)
	for _, config := range configs {
		registry := prometheus.NewRegistry()
		metrics := config.NewDiscovererMetrics(registry, discovery.NewRefreshMetrics(registry))
		discoverer, err := consul.NewDiscovery(config, slog.Default(), metrics)
		fatal(err)
		go discoverer.Run(context.Background(), updates)
	}
	groups := map[string]*targetgroup.Group{}
	for update := range updates {
		for _, group := range update {
			groups[group.Source] = group
		}
		fatal(write(os.Args[2], groups))
	}
}

// write replaces the file atomically, so that no reader sees a partial file.
func write(path string, groups map[string]*targetgroup.Group) error {
	entries := []entry{}
	for _, group := range groups {
		for _, target := range group.Targets {
			labels := group.Labels.Merge(target)
			delete(labels, model.AddressLabel)
			address := string(target[model.AddressLabel])
			entries = append(entries, entry{Targets: []string{address}, Labels: labels})
		}
	}
	text, err := json.Marshal(entries)
	if err != nil {
		return err
	}
	if err := os.WriteFile(path+".new", text, 0o644); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}

func fatal(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
