"""Calls a gRPC target until it is killed, and prints one line for each call: the response, or the error."""

import sys
import time

import grpc


def main(target: str) -> None:
    with grpc.insecure_channel(target) as channel:
        call: grpc.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary("/test.Backend/Name")
        while True:
            try:
                # The response has one short text, after its field number and its length.
                print(call(b"", timeout=60)[2:].decode(), flush=True)
            except grpc.RpcError as error:
                print(f"error: {str(error)!r}", flush=True)
            time.sleep(0.001)


if __name__ == "__main__":
    main(sys.argv[1])
