//! Renders the site's health as one self-contained page. The page's script only fetches it again.
//!
//! Invariant: all text reaches the page through [`text`], which escapes it.

use std::sync::Arc;

use axum::extract::State;
use axum::http::header;
use axum::response::{Html, IntoResponse};
use base64::prelude::{BASE64_STANDARD, Engine};
use model::count::counted;
use sha2::{Digest, Sha256};

use super::{Unavailable, running, unavailable};
use crate::admin::health::CheckSite;
use crate::admin::{AdminContext, SiteOperation as _};
use crate::context::NodeContext;
use crate::context::report::{HealthSample, LAG_S_MAX, NodeReport, SAMPLE_S, SAMPLES};
use crate::context::verdict::{
    self, CertificateInUse, DAY_S, EDGE_SILENCE_S_MAX, FREE_PERCENT_MIN, HealthLevel, SiteHealth, since,
};
use crate::server::startup::Startup;
use crate::time;

pub(super) const STYLE: &str = include_str!("style.css");
const SCRIPT: &str = include_str!("refresh.js");

pub(super) async fn page(State(startup): State<Startup>) -> Result<impl IntoResponse, Unavailable> {
    let node = running(&startup).await?;
    let health = CheckSite.run(&AdminContext::in_process(Arc::clone(&node))).await.map_err(unavailable)?;

    let nodes = &health.nodes;
    let cards = [
        chart("Deliveries", "per minute", nodes, |all| all.iter().map(|one| one.deliveries_per_minute).sum()),
        chart("Replication lag", "seconds", nodes, |all| {
            all.iter().map(|one| one.lag_seconds).fold(0.0, f64::max)
        }),
        card("Free space", &volumes(nodes)),
        card("Certificates", &certificates(nodes)),
    ];
    let seen = format!("Seen from {} at {} UTC", node.name, time::format::text(time::unix_s()));
    let accounts = table(nodes.iter().flat_map(|node| node.accounts.clone()), "None.");
    let main = [
        wrap(
            "header",
            "",
            &(text("b", "", "Roost") + &text("span", "", seen) + "<a href=console>Console</a>"),
        ),
        banner(&health),
        wrap("div", "sites", &sites(&node, nodes)),
        wrap("div", "cards", &cards.concat()),
        card("Accounts that need attention", &accounts),
    ];

    let html = format!(
        "<!doctype html><html lang=en><meta charset=utf-8><meta name=viewport content='width=device-width'>{}\
         <link rel=icon href='data:,'><style>{STYLE}</style>\
         <p id=stale role=alert>This node does not answer. The page shows its last report.</p>\
         <p id=paused role=status>Paused while text is selected.</p><main>{}</main>\
         <details><summary>This node</summary>{}<a href=metrics>Metrics</a></details><script>{SCRIPT}</script>",
        text("title", "", format!("Roost {}: {:?}", node.name, health.verdict.status)),
        main.concat(),
        table(node.status_rows().into_iter(), ""),
    );
    let policy = format!(
        "default-src 'none'; connect-src 'self'; img-src data:; style-src 'unsafe-inline'; script-src 'sha256-{}'",
        BASE64_STANDARD.encode(Sha256::digest(SCRIPT))
    );
    Ok((
        [(header::CONTENT_SECURITY_POLICY, policy), (header::CACHE_CONTROL, "no-store".to_owned())],
        Html(html),
    ))
}

fn wrap(tag: &str, class: &str, html: &str) -> String {
    if class.is_empty() {
        format!("<{tag}>{html}</{tag}>")
    } else {
        format!("<{tag} class='{class}'>{html}</{tag}>")
    }
}

fn text(tag: &str, class: &str, text: impl AsRef<str>) -> String {
    wrap(tag, class, &text.as_ref().replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;"))
}

fn card(title: &str, html: &str) -> String {
    wrap("section", "", &(text("h2", "", title) + html))
}

fn table(rows: impl Iterator<Item = (String, String)>, if_empty: &str) -> String {
    let rows: String =
        rows.map(|(name, value)| wrap("tr", "", &(text("th", "", name) + &text("td", "", value)))).collect();
    if rows.is_empty() { text("small", "", if_empty) } else { wrap("table", "", &rows) }
}

fn banner(SiteHealth { verdict, problems, .. }: &SiteHealth) -> String {
    let (class, title) = match verdict.status {
        HealthLevel::Well => ("verdict ok", "All is well"),
        HealthLevel::Unknown => ("verdict", "Not known yet"),
        HealthLevel::Degraded => ("verdict warn", "Degraded"),
        HealthLevel::Failing => ("verdict bad", "Failing"),
    };
    let step: String = verdict
        .next_step
        .split('`')
        .zip(["span", "code"].iter().cycle())
        .map(|(part, tag)| text(tag, "", part))
        .collect();
    let others: String = problems.iter().skip(1).map(|problem| text("li", "", &problem.reason)).collect();
    wrap(
        "section",
        class,
        &[
            text("h1", "", title),
            text("p", "reason", &verdict.reason),
            wrap("p", "", &step),
            wrap("ul", "", &others),
        ]
        .concat(),
    )
}

fn tile(class: &str, name: &str, state: &str, detail: &str) -> String {
    wrap(
        "div",
        &format!("tile {class}"),
        &[text("b", "", name), text("span", "", state), text("small", "", detail)].concat(),
    )
}

fn sites(own: &NodeContext, nodes: &[NodeReport]) -> String {
    let edges = verdict::edges(nodes).map(|(edge, silence)| match *silence > EDGE_SILENCE_S_MAX {
        true => tile("edge bad", &edge.name, "down", &since(time::unix_s() - silence)),
        false => tile("edge ok", &edge.name, "edge", &format!("sessions: {}", edge.sessions)),
    });
    let members = nodes.iter().map(|node| match (node.down_since, &node.failure) {
        (Some(time), _) => tile("bad", &node.name, "down", &since(time)),
        (None, Some(why)) => tile("warn", &node.name, "not ready", why),
        (None, None) => tile("ok", &node.name, &node.role, &format!("sessions: {}", node.sessions)),
    });

    let peers = verdict::links(nodes).map(|link| {
        let lag = format!("{:.1} s behind", link.lag_seconds);
        let (class, state, detail) = match link.down_since {
            Some(time) => (
                "bad",
                "cut off",
                format!("{}: {}", since(time), link.failure.as_deref().unwrap_or_default()),
            ),
            None if !link.has_sent_all => {
                ("warn", "catching up", "not all accounts are confirmed".to_owned())
            }
            None => (
                if link.lag_seconds > LAG_S_MAX { "warn" } else { "ok" },
                "replicating",
                "peer site".to_owned(),
            ),
        };
        wrap(
            "div",
            "peer",
            &(text("small", &format!("link {class}"), lag)
                + &card(&format!("Site {}", link.site), &tile(class, &link.site, state, &detail))),
        )
    });

    let title = format!(
        "Site {}{}",
        own.config.cluster.site,
        own.services.standby.reason().map_or("", |_| " (standby)")
    );
    card(&title, &wrap("div", "tiles", &edges.chain(members).collect::<String>()))
        + &wrap("div", "peers", &peers.collect::<String>())
}

/// `combine` turns the nodes' samples of one moment into the site's value.
fn chart(title: &str, unit: &str, nodes: &[NodeReport], combine: fn(&[HealthSample]) -> f64) -> String {
    let moment = |age| nodes.iter().filter_map(|node| node.history.get(age).copied()).collect::<Vec<_>>();
    let values: Vec<f64> =
        (0..SAMPLES).map(moment).take_while(|all| !all.is_empty()).map(|all| combine(&all)).collect();
    let peak = values.iter().copied().fold(0.0, f64::max);
    let width = values.len().max(2) - 1;
    let points: String = values
        .iter()
        .enumerate()
        .map(|(age, value)| format!("{},{:.1} ", width - age, 98.0 - 94.0 * value / peak.max(1.0)))
        .collect();

    let current = text("b", "", format!("{:.0} ", values.first().unwrap_or(&0.0))) + &text("small", "", unit);
    let svg = format!(
        "<svg viewBox='0 0 {width} 100' preserveAspectRatio=none aria-hidden=true>\
         <polygon points='{points}0,100 {width},100'/><polyline points='{points}'/></svg>"
    );
    let range = format!("Peak {peak:.0} in the last {} min", (width as u64 * SAMPLE_S).div_ceil(60));
    card(title, &[wrap("p", "figure", &current), svg, text("small", "", range)].concat())
}

fn volumes(nodes: &[NodeReport]) -> String {
    let fullest = |name: &str| {
        let all = nodes.iter().flat_map(|node| node.volumes.iter().map(move |volume| (node, volume)));
        let (node, volume) =
            all.filter(|(_, volume)| volume.name == name).min_by_key(|(_, volume)| volume.available_bytes)?;
        let percent = volume.available_bytes / (volume.total_bytes / 100).max(1);
        let label = match name {
            "mail" => "Mail volume".to_owned(),
            "state" => format!("State disk of {}", node.name),
            path => path.to_owned(),
        };
        let free =
            format!("{:.1} GiB free ({percent} %)", volume.available_bytes as f64 / f64::from(1 << 30));
        let bar = format!("<i style='width:{}%'></i>", 100 - percent.min(100));
        Some(
            wrap("p", "row", &(text("span", "", label) + &text("small", "", free)))
                + &wrap("div", if percent < FREE_PERCENT_MIN { "bar bad" } else { "bar" }, &bar),
        )
    };
    let names = nodes.iter().flat_map(|node| &node.volumes).map(|volume| volume.name.as_str());
    let paths: std::collections::BTreeSet<_> = names.filter(|name| name.starts_with('/')).collect();
    ["mail", "state"].into_iter().chain(paths).filter_map(fullest).collect()
}

fn certificates(nodes: &[NodeReport]) -> String {
    let rows = verdict::certificates(nodes).into_iter().map(
        |(name, CertificateInUse { renewal_deadline, expiry, host })| {
            let left = match (expiry - time::unix_s()).div_euclid(DAY_S) {
                ..0 => format!("expired on {host}"),
                days if renewal_deadline < time::unix_s() => {
                    format!("only {days} left on {host}", days = counted(days, "day"))
                }
                36_500.. => "does not expire".to_owned(),
                days => format!("{days} left", days = counted(days, "day")),
            };
            (name.to_owned(), left)
        },
    );
    table(rows, "None is configured.")
}
