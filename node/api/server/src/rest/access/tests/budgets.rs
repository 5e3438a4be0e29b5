//! The budgets of tenants, through the real handlers.

use super::*;
use crate::{Resource, Tenant};

#[tokio::test]
async fn tenant_beyond_its_share_gets_429_also_when_it_impersonates() {
    let fixture = Fixture::new();
    let eve = fixture.add_user("eve", "edit", Some("shop")).await;
    let ada = TestClient::new(&fixture, Some(fixture.add_user("ada", "edit", Some("shop")).await));
    let as_account =
        TestClient::new(&fixture, Some(eve.clone())).header("impersonate-user", "system:serviceaccount:shop:web");
    let eve = TestClient::new(&fixture, Some(eve));
    let budgets = fixture.api.access().budgets().for_tenant(Tenant::User("eve".into()));
    let (list, watch) = ("/api/v1/namespaces/shop/pods", "/api/v1/namespaces/shop/pods?watch=true");

    let mut held: Vec<_> = std::iter::from_fn(|| budgets.grant(Resource::Watches, 1)).collect();
    held.pop();
    let last_watch = eve.open("GET", watch, &Value::Null).await;
    assert_eq!(last_watch.status(), 200);

    let refused = eve.open("GET", watch, &Value::Null).await;
    assert_eq!(refused.status(), 429);
    assert_eq!(refused.headers()["retry-after"], "1");
    assert_eq!(
        as_account.send("GET", watch, &Value::Null).await["message"],
        "request rejected: user `eve` has used its share of this node's budget of 40000 watches \
         (hint: close some of them, or use another node)"
    );
    assert_eq!([eve.status("GET", list).await, ada.status("GET", watch).await], [200, 200]);
}
