# Built by ./build-image, which prepares `root` and `state`. See docs/operations/install.md.
FROM scratch
COPY root/ /
# A new volume gets the owner of this directory.
COPY --chown=10001:10001 state/ /var/lib/
ENV PATH=/usr/local/bin
USER 10001:10001
WORKDIR /var/lib/quorate
HEALTHCHECK --interval=1m CMD ["quorate-node", "--config", "config.toml", "--check"]
ENTRYPOINT ["quorate-node"]
CMD ["--config", "config.toml"]
