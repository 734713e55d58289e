# docker build -f deploy/Dockerfile -t kontiki .
FROM rust:1.95-bookworm AS build
RUN apt-get update && apt-get install -y --no-install-recommends busybox-static ca-certificates clang
WORKDIR /src
COPY . .
RUN cargo build --locked --release && deploy/image target/release/kontiki /image

# As in etcd's image, the command is the program with its flags, and root runs it unless another user is asked for.
# deploy/oci has the same settings.
FROM scratch
COPY --from=build /image /
# Data is in /data/NAME.etcd unless --data-dir says otherwise.
WORKDIR /data
VOLUME /data
EXPOSE 2379 2380
CMD ["/usr/local/bin/etcd"]
