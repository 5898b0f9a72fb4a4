// Additional calls of the newest Go client. It also runs those in ../go.
package calls

import (
	"strings"
	"testing"

	"github.com/hashicorp/consul/api"
)

func TestCatalogWithAllFields(t *testing.T) {
	client := connect(t)
	service := &api.AgentService{
		ID: "ext-1", Service: "ext", Port: 80, Locality: &api.Locality{},
		Ports: api.ServicePorts{{Name: "http", Port: 80, Default: true}, {Name: "admin", Port: 81}},
	}
	_, err := client.Catalog().Register(&api.CatalogRegistration{
		Node: "ext-node", Address: "10.1.1.1", Service: service, Locality: &api.Locality{},
		Check:  &api.AgentCheck{Name: "ext", Status: "passing", ServiceID: "ext-1"},
		Checks: api.HealthChecks{{Node: "ext-node", CheckID: "other", Status: "passing"}},
	}, nil)
	must(t, err)
	found, _, err := client.Health().Service("ext", "", true, nil)
	must(t, err)
	equal(t, found[0].Service.Ports, service.Ports)
	equal(t, found[0].Service.DefaultPort(), 80)
	_, err = client.Catalog().Deregister(
		&api.CatalogDeregistration{Node: "ext-node", Address: "10.1.1.1"}, nil)
	must(t, err)
	nodes, _, err := client.Catalog().Service("ext", "", nil)
	must(t, err)
	equal(t, len(nodes), 0)
}

func TestPreparedQueryWithTargets(t *testing.T) {
	queries := connect(t).PreparedQuery()
	failover := api.QueryFailoverOptions{Targets: []api.QueryFailoverTarget{{Datacenter: "dc1"}}}
	id, _, err := queries.Create(&api.PreparedQueryDefinition{
		Name: "targets", Service: api.ServiceQuery{Service: "none", Failover: failover}}, nil)
	must(t, err)
	found, _, err := queries.Get(id, nil)
	must(t, err)
	equal(t, found[0].Service.Failover, failover)
	_, err = queries.Delete(id, nil)
	must(t, err)
	failover.Targets[0].Peer = "elsewhere"
	_, _, err = queries.Create(&api.PreparedQueryDefinition{
		Name: "targets", Service: api.ServiceQuery{Service: "none", Failover: failover}}, nil)
	refused(t, err, "cluster peering is not part of this registry")
}

func TestServiceWithSeveralPorts(t *testing.T) {
	agent := connect(t).Agent()
	ports := api.ServicePorts{{Name: "http", Port: 8080, Default: true}, {Name: "grpc", Port: 9090}}
	must(t, agent.ServiceRegister(&api.AgentServiceRegistration{Name: "multi", Ports: ports}))
	found, _, err := agent.Service("multi", nil)
	must(t, err)
	equal(t, found.Ports, ports)
	equal(t, found.Port, 8080)
	must(t, agent.ServiceDeregister("multi"))
}

func TestClusterAsNewerClientsSeeIt(t *testing.T) {
	client := connect(t)
	version, err := client.Agent().Version()
	must(t, err)
	equal(t, version["HumanVersion"] != "", true)
	state, err := client.Operator().AutopilotState(nil)
	must(t, err)
	equal(t, len(state.Voters), 1)
	equal(t, state.Servers[state.Leader].Status, api.AutopilotServerLeader)
	usage, _, err := client.Operator().Usage(nil)
	must(t, err)
	equal(t, usage.Usage["dc1"].Nodes, 1)
	_, err = client.Operator().RaftLeaderTransfer("", nil)
	refused(t, err, "there is no other voter")
	metrics, err := client.Agent().Metrics()
	must(t, err)
	found := 0
	for _, gauge := range metrics.Gauges {
		if strings.HasSuffix(gauge.Name, "runtime.alloc_bytes") {
			found++
		}
	}
	equal(t, found, 1)
}

func TestNewerKindsOfChecks(t *testing.T) {
	agent := connect(t).Agent()
	udp, ping := api.AgentServiceCheck{UDP: "127.0.0.1:9"}, api.AgentServiceCheck{H2PING: "127.0.0.1:9"}
	tcp := api.AgentServiceCheck{TCP: "127.0.0.1:9", TCPUseTLS: true, TLSServerName: "x"}
	for kind, check := range map[string]api.AgentServiceCheck{"udp": udp, "h2ping": ping, "tcp": tcp} {
		check.Interval, check.Status, check.FailuresBeforeWarning = "10m", "passing", 1
		must(t, agent.CheckRegister(&api.AgentCheckRegistration{Name: kind, AgentServiceCheck: check}))
		checks, err := agent.Checks()
		must(t, err)
		equal(t, checks[kind].Type, kind)
		must(t, agent.CheckDeregister(kind))
	}
}

func TestKeyOrEmpty(t *testing.T) {
	get := &api.KVTxnOp{Verb: api.KVGetOrEmpty, Key: "none"}
	done, response, _, err := connect(t).Txn().Txn(api.TxnOps{{KV: get}}, nil)
	must(t, err)
	equal(t, done, true)
	equal(t, response.Results[0].KV.Key, "none")
	equal(t, len(response.Results[0].KV.Value), 0)
}

func TestFilters(t *testing.T) {
	client := connect(t)
	services, _, err := client.Catalog().Services(&api.QueryOptions{Filter: "ServicePort == 1"})
	must(t, err)
	equal(t, len(services), 0)
	for name, want := range map[string]int{node: 1, "other": 0} {
		members, err := client.Agent().MembersOpts(api.MembersOpts{Filter: `Name == "` + name + `"`})
		must(t, err)
		equal(t, len(members), want)
	}
}

func TestACLTemplatedPolicies(t *testing.T) {
	acl := connect(t).ACL()
	variables := &api.ACLTemplatedPolicyVariables{Name: "web"}
	templated := &api.ACLTemplatedPolicy{TemplateName: "builtin/service", TemplateVariables: variables}
	token, _, err := acl.TokenCreate(&api.ACLToken{TemplatedPolicies: []*api.ACLTemplatedPolicy{templated}}, nil)
	must(t, err)
	preview, _, err := acl.TemplatedPolicyPreview(templated, nil)
	must(t, err)
	expanded, _, err := acl.TokenReadExpanded(token.AccessorID, nil)
	must(t, err)
	equal(t, expanded.TemplatedPolicies[0].TemplateVariables.Name, "web")
	equal(t, expanded.ExpandedPolicies[0].Rules, preview.Rules)
	templates, _, err := acl.TemplatedPolicyList(nil)
	must(t, err)
	template, _, err := acl.TemplatedPolicyReadByName("builtin/dns", nil)
	must(t, err)
	equal(t, *template, templates["builtin/dns"])
	readOnly, _, err := acl.PolicyReadByName("builtin/global-read-only", nil)
	must(t, err)
	equal(t, readOnly != nil, true)
	missing, _, err := acl.PolicyReadByName("teams/none", nil)
	must(t, err)
	equal(t, missing == nil, true)
}
