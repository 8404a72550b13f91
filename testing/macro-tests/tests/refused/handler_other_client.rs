use keylane::{HandlerError, Record, outbox_handler};

struct DatabaseTransaction;

#[outbox_handler(id = "billing", transactional)]
async fn bill(_: &Record, _: &mut DatabaseTransaction) -> Result<(), HandlerError> {
    Ok(())
}

fn main() {}
