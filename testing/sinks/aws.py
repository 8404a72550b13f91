"""Creates, deletes and reads a queue or a topic on moto with boto3: aws.py ADDRESS ACTION sqs|sns NAME.

A topic has a queue of the same name, which receives its messages unchanged.
"""

import json
import sys
from collections.abc import Iterator
from typing import Any

import boto3

ACCOUNT = "123456789012"
REGION = "us-east-1"


def client(service: str, address: str) -> Any:
    if not address.startswith("127.0.0.1:"):
        sys.exit(f"{address} is not on loopback")
    return boto3.client(
        service,
        endpoint_url=f"http://{address}",
        region_name=REGION,
        aws_access_key_id="testing",
        aws_secret_access_key="testing",
    )


def create(address: str, service: str, name: str) -> None:
    is_fifo = name.endswith(".fifo")
    attributes = {"MaximumMessageSize": "262144", "VisibilityTimeout": "600"}
    if is_fifo:
        attributes["FifoQueue"] = "true"
    client("sqs", address).create_queue(QueueName=name, Attributes=attributes)
    if service == "sns":
        sns = client("sns", address)
        attributes = {"FifoTopic": "true"} if is_fifo else {}
        sns.subscribe(
            TopicArn=sns.create_topic(Name=name, Attributes=attributes)["TopicArn"],
            Protocol="sqs",
            Endpoint=f"arn:aws:sqs:{REGION}:{ACCOUNT}:{name}",
            Attributes={"RawMessageDelivery": "true"},
        )


def delete(address: str, service: str, name: str) -> None:
    if service == "sns":
        topic = f"arn:aws:sns:{REGION}:{ACCOUNT}:{name}"
        client("sns", address).delete_topic(TopicArn=topic)
    sqs = client("sqs", address)
    sqs.delete_queue(QueueUrl=sqs.get_queue_url(QueueName=name)["QueueUrl"])


def receive(address: str, name: str) -> Iterator[dict[str, Any]]:
    sqs = client("sqs", address)
    url = sqs.get_queue_url(QueueName=name)["QueueUrl"]
    while messages := sqs.receive_message(
        QueueUrl=url,
        MaxNumberOfMessages=10,
        AttributeNames=["All"],
        MessageAttributeNames=["All"],
    ).get("Messages"):
        yield from messages
        # A FIFO queue holds a group back until its received messages are deleted.
        entries = [
            {"Id": str(number), "ReceiptHandle": message["ReceiptHandle"]}
            for number, message in enumerate(messages)
        ]
        sqs.delete_message_batch(QueueUrl=url, Entries=entries)


def read(address: str, _service: str, name: str) -> None:
    for message in receive(address, name):
        attributes = message.get("MessageAttributes", {})
        headers = {key: value["StringValue"] for key, value in attributes.items()}
        headers.update(message["Attributes"])
        print(json.dumps({"headers": headers, "body": message["Body"]}))


if __name__ == "__main__":
    server, action, kind, target = sys.argv[1:]
    {"create": create, "delete": delete, "read": read}[action](server, kind, target)
