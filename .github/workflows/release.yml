name: Release

on:
  workflow_dispatch:

permissions: {}

jobs:
  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    permissions:
      contents: write # Only the last step gets the token.
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false

      - name: Read the package version
        run: sed -n 's/^version = "\(.*\)"$/VERSION=v\1/p' pyproject.toml >> "$GITHUB_ENV"

      - name: Build
        env:
          KEY: ${{ secrets.SIGNING_KEY }}
        run: |
          mkdir -p "$RUNNER_TEMP/shared"
          trap 'rm -f "$RUNNER_TEMP/shared/key"' EXIT
          key_file=
          if [ -n "$KEY" ]; then
            (umask 077 && printf '%s\n' "$KEY" > "$RUNNER_TEMP/shared/key")
            key_file=/shared/key
          else
            echo "::warning::the secret SIGNING_KEY is not set, so the release is not signed"
          fi
          .github/in-debian make release RELEASE=/shared/release SIGNING_KEY="$key_file"

      # Release assets cannot have directories, which the nodes' URLs need, so the whole tree is also attached as a tar.
      - name: Upload a draft release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          release=$RUNNER_TEMP/shared/release
          archive=$RUNNER_TEMP/node-agents-$VERSION.tar
          (cd "$release" && sha256sum --check --strict --quiet SHA256SUMS)
          tar --create --file "$archive" --sort=name --mtime=@0 --owner=0 --group=0 --numeric-owner -C "$release" .
          mapfile -t files < <(find "$release" -maxdepth 1 -type f)
          notes="Unpack ${archive##*/} on a web server for \`nodeup rollout --agents\`, or over kops' files in a file
          repository. It lacks kops' images, so for KOPS_BASE_URL, run \`make release\` with KOPS=VERSION instead.
          CHANGELOG.md has the upgrade steps."
          gh release create "$VERSION" --draft --target "$GITHUB_SHA" --title "$VERSION" \
            --notes "${notes//$'\n'/ }" "$archive" "${files[@]}"
