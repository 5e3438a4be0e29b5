//! The messages of clients that have no certificate.

use quorate_proto::{
    error::{ApiError, Reason},
    rpc::login::{BearerHeader, BearerToken, LoginResponse, LoginSettings},
};

use super::Golden;

#[test]
fn login_encoding_is_stable() {
    let mut golden = Golden::open("login.txt");
    let token = || BearerToken("a.b.c".to_owned());
    golden.variants(
        "bearer-header",
        &[
            ("request", BearerHeader::Request(token())),
            ("describe-login", BearerHeader::DescribeLogin),
            ("who-am-i", BearerHeader::WhoAmI(token())),
        ],
    );
    let settings = LoginSettings {
        cluster_ca: "cluster".to_owned(),
        issuer: "https://id.test".to_owned(),
        client_id: "quorate".to_owned(),
        provider_ca: "provider".to_owned(),
        extra_scopes: vec!["email".to_owned()],
    };
    golden.variants(
        "login-response",
        &[
            ("error", LoginResponse::Error(ApiError::new(Reason::Unauthorized, "what", "because"))),
            ("settings", LoginResponse::Settings(settings.clone())),
            ("user", LoginResponse::User { name: "ada".to_owned(), groups: vec!["shop".to_owned()] }),
            ("settings-with-secret", LoginResponse::SettingsWithSecret { settings, client_secret: token() }),
        ],
    );
    golden.close();
}
