use keylane::{Record, outbox_handler};

#[outbox_handler(id = "boxed", every)]
async fn boxed(_: &Record) -> Result<(), Box<dyn std::error::Error>> {
    Ok(())
}

fn main() {}
