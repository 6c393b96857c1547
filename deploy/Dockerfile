# After `make dist`: docker build -f deploy/Dockerfile -t axon:0.3.0 target/release/dist
# The C library in BASE must be at least as new as the one that the binaries were built against.
ARG BASE=debian:stable-slim

FROM $BASE AS files
COPY bin/axon-server bin/axon /image/usr/bin/
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates \
    && /image/usr/bin/axon-server --version \
    && cp -L --parents /etc/ssl/certs/ca-certificates.crt $(ldd /image/usr/bin/* | grep -o '/[^ ]*\.so[^ ]*' | sort -u) /image \
    && install -d -m 700 -o 65532 -g 65532 /image/var/lib/axon

FROM scratch
COPY --from=files /image /
USER 65532:65532
ENV AXON_DATA_DIR=/var/lib/axon/data AXON_LISTEN=0.0.0.0:9000
EXPOSE 9000 9001
ENTRYPOINT ["/usr/bin/axon-server"]
