// The ACL calls of the Go client. They need an agent with access control and the default policy
// "deny", and a management token in CONSUL_HTTP_TOKEN.
package calls

import (
	"os"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"
)

func putWith(t *testing.T, token *api.ACLToken, key string) error {
	_, err := connect(t).KV().Put(&api.KVPair{Key: key}, &api.WriteOptions{Token: token.SecretID})
	return err
}

// The steps of Terraform: create, read back without a difference, update, delete, find it gone.
func TestACLLikeTerraform(t *testing.T) {
	acl := connect(t).ACL()
	write, query := &api.WriteOptions{Datacenter: "dc1"}, &api.QueryOptions{Datacenter: "dc1"}
	rules := "key_prefix \"shop/\" {\n  policy = \"write\"\n}\n"
	policy, _, err := acl.PolicyCreate(
		&api.ACLPolicy{Name: "shop", Rules: rules, Datacenters: []string{"dc1"}}, write)
	must(t, err)
	readPolicy, _, err := acl.PolicyRead(policy.ID, query)
	must(t, err)
	equal(t, readPolicy, policy)
	equal(t, readPolicy.Rules, rules)

	token, _, err := acl.TokenCreate(
		&api.ACLToken{Policies: []*api.ACLTokenPolicyLink{{Name: "shop"}}}, write)
	must(t, err)
	readToken, _, err := acl.TokenRead(token.AccessorID, query)
	must(t, err)
	equal(t, readToken, token)
	must(t, putWith(t, token, "shop/a"))
	refused(t, putWith(t, token, "bank/a"), "Permission denied")

	policy.Rules = `key_prefix "bank/" { policy = "write" }`
	_, _, err = acl.PolicyUpdate(policy, write)
	must(t, err)
	must(t, putWith(t, token, "bank/a"))
	_, _, err = acl.TokenUpdate(&api.ACLToken{AccessorID: token.AccessorID}, write)
	must(t, err)
	refused(t, putWith(t, token, "bank/a"), "Permission denied")

	_, err = acl.TokenDelete(token.AccessorID, write)
	must(t, err)
	_, _, err = acl.TokenRead(token.AccessorID, query)
	refused(t, err, "ACL not found")
	_, err = acl.PolicyDelete(policy.ID, write)
	must(t, err)
	_, _, err = acl.PolicyRead(policy.ID, query)
	refused(t, err, "ACL not found")
}

func TestACLTokens(t *testing.T) {
	acl := connect(t).ACL()
	token, _, err := acl.TokenCreate(&api.ACLToken{
		Local: true, ExpirationTTL: time.Hour,
		NodeIdentities: []*api.ACLNodeIdentity{{NodeName: node, Datacenter: "dc1"}},
	}, nil)
	must(t, err)
	equal(t, token.ExpirationTime.Sub(token.CreateTime), time.Hour)
	token.Description = "changed"
	changed, _, err := acl.TokenUpdate(token, nil)
	must(t, err)
	own, _, err := acl.TokenReadSelf(&api.QueryOptions{Token: token.SecretID})
	must(t, err)
	equal(t, own, changed)
	before, _, err := acl.TokenList(nil)
	must(t, err)
	clone, _, err := acl.TokenClone(token.AccessorID, "copy", nil)
	must(t, err)
	equal(t, clone.NodeIdentities, token.NodeIdentities)
	after, _, err := acl.TokenList(nil)
	must(t, err)
	equal(t, len(after), len(before)+1)
	_, err = connect(t).Agent().UpdateAgentACLToken(token.SecretID, nil)
	must(t, err)

	// An end with nanoseconds and a time zone, which an update sends again.
	end := time.Now().Add(time.Hour).In(time.FixedZone("", 2*3600))
	token, _, err = acl.TokenCreate(&api.ACLToken{ExpirationTime: &end}, nil)
	must(t, err)
	equal(t, token.ExpirationTime.Unix(), end.Unix())
	_, _, err = acl.TokenUpdate(&api.ACLToken{AccessorID: token.AccessorID, ExpirationTime: &end}, nil)
	must(t, err)
}

func TestACLRoles(t *testing.T) {
	acl := connect(t).ACL()
	policy, _, err := acl.PolicyReadByName("global-management", nil)
	must(t, err)
	policies, _, err := acl.PolicyList(nil)
	must(t, err)
	equal(t, policies[0].Hash, policy.Hash)
	role, _, err := acl.RoleCreate(&api.ACLRole{Name: "admins"}, nil)
	must(t, err)
	token, _, err := acl.TokenCreate(&api.ACLToken{Roles: []*api.ACLTokenRoleLink{{ID: role.ID}}}, nil)
	must(t, err)
	refused(t, putWith(t, token, "a"), "Permission denied")
	role.Policies = []*api.ACLRolePolicyLink{{ID: policy.ID}}
	role, _, err = acl.RoleUpdate(role, nil)
	must(t, err)
	must(t, putWith(t, token, "a"))
	found, _, err := acl.RoleReadByName("admins", nil)
	must(t, err)
	equal(t, found, role)
	roles, _, err := acl.RoleList(nil)
	must(t, err)
	equal(t, roles, []*api.ACLRole{role})
	_, err = acl.RoleDelete(role.ID, nil)
	must(t, err)
	found, _, err = acl.RoleRead(role.ID, nil)
	must(t, err)
	equal(t, found == nil, true)
}

func TestACLLogin(t *testing.T) {
	acl := connect(t).ACL()
	config := api.OIDCAuthMethodConfig{
		JWTValidationPubKeys: []string{os.Getenv("JWT_PUBLIC_KEY")},
		ClaimMappings:        map[string]string{"sub": "name"},
		ClockSkewLeeway:      time.Minute,
	}
	method, _, err := acl.AuthMethodCreate(
		&api.ACLAuthMethod{Name: "ci", Type: "jwt", Config: config.RenderToConfig()}, nil)
	must(t, err)
	method.MaxTokenTTL = time.Hour
	method, _, err = acl.AuthMethodUpdate(method, nil)
	must(t, err)
	readMethod, _, err := acl.AuthMethodRead("ci", nil)
	must(t, err)
	equal(t, readMethod, method)
	methods, _, err := acl.AuthMethodList(nil)
	must(t, err)
	equal(t, methods[0].Name, "ci")

	rule, _, err := acl.BindingRuleCreate(&api.ACLBindingRule{
		AuthMethod: "ci", BindType: api.BindingRuleBindTypeService, BindName: "old"}, nil)
	must(t, err)
	rule.BindName = "${value.name}"
	rule, _, err = acl.BindingRuleUpdate(rule, nil)
	must(t, err)
	rules, _, err := acl.BindingRuleList("ci", nil)
	must(t, err)
	equal(t, rules, []*api.ACLBindingRule{rule})

	token, _, err := acl.Login(
		&api.ACLLoginParams{AuthMethod: "ci", BearerToken: os.Getenv("JWT_OF_WEB")}, nil)
	must(t, err)
	equal(t, token.ServiceIdentities[0].ServiceName, "web")
	equal(t, token.ExpirationTime.Sub(token.CreateTime), time.Hour)
	_, err = acl.Logout(&api.WriteOptions{Token: token.SecretID})
	must(t, err)
	refused(t, putWith(t, token, "a"), "ACL not found")

	_, err = acl.BindingRuleDelete(rule.ID, nil)
	must(t, err)
	rule, _, err = acl.BindingRuleRead(rule.ID, nil)
	must(t, err)
	equal(t, rule == nil, true)
	_, err = acl.AuthMethodDelete("ci", nil)
	must(t, err)
	method, _, err = acl.AuthMethodRead("ci", nil)
	must(t, err)
	equal(t, method == nil, true)
}

func TestACLLegacyTokens(t *testing.T) {
	acl := connect(t).ACL()
	entry := &api.ACLEntry{Name: "old", Type: api.ACLClientType, Rules: `key "old/" { policy = "write" }`}
	id, _, err := acl.Create(entry, nil)
	must(t, err)
	must(t, putWith(t, &api.ACLToken{SecretID: id}, "old/a"))
	found, _, err := acl.Info(id, nil)
	must(t, err)
	equal(t, found.Rules, entry.Rules)
	found.Rules = `key "old/" { policy = "read" }`
	_, err = acl.Update(found, nil)
	must(t, err)
	refused(t, putWith(t, &api.ACLToken{SecretID: id}, "old/a"), "Permission denied")
	_, err = acl.Destroy(id, nil)
	must(t, err)
	refused(t, putWith(t, &api.ACLToken{SecretID: id}, "old/a"), "ACL not found")
}

func TestACLOfTheCluster(t *testing.T) {
	acl := connect(t).ACL()
	_, _, err := acl.Bootstrap()
	refused(t, err, "ACL bootstrap no longer allowed")
	status, _, err := acl.Replication(nil)
	must(t, err)
	equal(t, status.Enabled, false)
}
