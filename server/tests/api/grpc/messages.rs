//! Messages as a generated client writes and reads them, without the conversions of `millrace-api`.

use millrace_api::grpc::*;
use serde_json::json;
use tonic::Code;

use crate::grpc::support::{Api, expect_code};
use crate::http::support::shared_addr;
use crate::transport::{Call, Caller};

#[tokio::test]
async fn each_field_of_a_config_means_what_it_says() {
    let mut api = Api::new().await;
    let (basin, stream) = (api.basin.clone(), "s".to_owned());
    let http = Caller::at(shared_addr()).in_basin(&basin);
    let config = StreamConfig {
        storage_class: Some(StorageClass::Standard.into()),
        retention: Some(stream_config::Retention::RetentionInfinite(true)),
        timestamping_mode: Some(TimestampingMode::Arrival.into()),
        timestamping_uncapped: Some(true),
        delete_on_empty_min_age_secs: Some(900),
        storage_class_name: None,
    };
    http.ok(Call::CreateStream(json!({}))).await;
    let mut reconfigure = async |set: &StreamConfig, clear: &[StreamConfigField]| {
        let change = Some(StreamReconfiguration {
            set: Some(set.clone()),
            clear: clear.iter().map(|field| *field as i32).collect(),
        });
        let (basin, stream) = (basin.clone(), stream.clone());
        let reply = api
            .streams
            .reconfigure_stream(ReconfigureStreamRequest {
                basin,
                stream,
                change,
                max_attempts: None,
            })
            .await;
        reply.map(|reply| reply.into_inner().config.unwrap())
    };
    assert_eq!(reconfigure(&config, &[]).await.unwrap(), config);
    let expected = json!({
        "storage_class": "standard", "retention_policy": {"infinite": {}},
        "timestamping": {"mode": "arrival", "uncapped": true}, "delete_on_empty": {"min_age_secs": 900},
    });
    assert_eq!(http.ok(Call::GetStream).await, expected);

    let contradiction = reconfigure(&config, &[StreamConfigField::Retention]).await;
    expect_code(contradiction, Code::InvalidArgument, "invalid");
    let mut set = StreamConfig::default();
    let cleared = reconfigure(&set, &[StreamConfigField::DeleteOnEmpty])
        .await
        .unwrap();
    assert_eq!(cleared.delete_on_empty_min_age_secs, Some(0));
    set.storage_class = Some(77);
    expect_code(reconfigure(&set, &[]).await, Code::InvalidArgument, "invalid");

    (set.storage_class, set.storage_class_name) = (None, Some("cold storage".into()));
    let named = reconfigure(&set, &[]).await.unwrap();
    assert_eq!(named.storage_class_name(), "cold storage");
    assert_eq!(named.storage_class(), StorageClass::Express, "what serves it");

    let config = api
        .account
        .get_basin_config(GetBasinConfigRequest { basin })
        .await
        .unwrap();
    assert_eq!(
        config.into_inner().config.unwrap().default_stream_config,
        Some(Default::default())
    );
}
