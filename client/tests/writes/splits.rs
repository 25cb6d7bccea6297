//! A write whose response is lost just before its partition is replaced.

use stoa_protocol::message::WriteAnswer;

use super::*;

async fn write_across_a_split(cluster: &Cluster, options: WriterOptions) -> Result<WriteAnswer, WriteError> {
    let group = cluster.client().await.group("test/product@1").await.unwrap();
    let writer = group.writer(&["p_name", "p_units"], options).unwrap();
    cluster.state().write_behaviors.push_back(NodeBehavior::LosingResponses);
    let split = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!(cluster.state().batches, 1);
        cluster.repartition();
    };
    let rows = [row(5, 77)];
    let [batch] = tokio::join!(writer.write_rows(&rows), split).0.unwrap().try_into().unwrap();
    assert_eq!(batch.rows, [0]);
    batch.result
}

fn resend() -> WriterOptions {
    WriterOptions { on_lost_answer: OnLostAnswer::Resend, ..WriterOptions::default() }
}

#[tokio::test(start_paused = true)]
async fn it_is_resent_to_the_new_partition() {
    let cluster = Cluster::new();
    write_across_a_split(&cluster, resend()).await.unwrap();
    assert_eq!(cluster.state().batches, 2);
}

#[tokio::test(start_paused = true)]
async fn it_is_not_resent_by_default_or_in_a_session() {
    for options in [WriterOptions::default(), WriterOptions { session: Some(9), ..resend() }] {
        let cluster = Cluster::new();
        assert!(write_across_a_split(&cluster, options).await.unwrap_err().may_have_happened());
        assert_eq!(cluster.state().batches, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn its_outcome_stays_unknown_if_the_new_partition_rejects_it() {
    let cluster = Cluster::new();
    cluster.state().refuse_after = Some(1);
    let error = write_across_a_split(&cluster, resend()).await.unwrap_err();
    assert!(error.may_have_happened(), "{error}");
    assert_ne!(error.code(), Some(ErrorCode::Sealed));
}
