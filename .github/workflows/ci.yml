name: ci
on: [push, pull_request]
jobs:
  ci:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    # As root on Debian, `.ci/run` installs what it needs. The tests create loop devices, mounts and
    # namespaces, and need an init process that reaps orphans.
    container:
      image: rust:1-bookworm
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # The steps `api` and `guides` read the released commit.
      - run: git config --global --add safe.directory "$PWD"
      - run: .ci/run
