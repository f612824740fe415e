//! Pairing in the terminal: the new device's request, and `quorate device approve`.

use super::{Online, read_answer, tell};
use crate::commands::Context;
use qrcode::QrCode;
use qrcode::render::unicode::Dense1x2;
use quorate_authz::envelope::Envelope;
use quorate_authz::identity::device_id;
use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_client::names::{clean, short_id};
use quorate_client::signin::{Approval, NewPairing, SignIn};
use quorate_core::types::DeviceId;
use serde_json::json;

#[derive(Debug, clap::Args)]
pub struct ApproveArgs {
    /// The new device, if several ask for approval
    device: Option<DeviceId>,
    /// The text of the QR code that the new device shows; replaces the short code
    #[arg(long, value_name = "TEXT", conflicts_with = "device")]
    qr: Option<String>,
}

/// Asks for approval, and returns the statement that both devices have signed.
pub(super) async fn request(service: &SignIn, context: &Context) -> Result<Envelope, Failure> {
    let pairing =
        NewPairing::request(service, &format!("quorate on {}", std::env::consts::OS)).await?;
    let (qr, device) = (pairing.qr_text(), device_id(&service.public()));
    let picture = QrCode::new(&qr).map_err(Failure::internal)?;
    tell(context, &json!({"event": "pairing", "device": device, "qr": qr}), || {
        // Most terminals draw light characters on a dark ground.
        let picture =
            picture.render().dark_color(Dense1x2::Light).light_color(Dense1x2::Dark).build();
        format!(
            "{picture}\nThis login has an account. On one of its devices, scan this QR code or run `quorate device approve`.\n\
             If you have lost them all, press Ctrl-C and run `quorate login --recover`.\ndevice {device}"
        )
    });
    let show_code = |code: &str| {
        let text = || format!("Approve only if the other device shows the same code: {code}");
        tell(context, &json!({"event": "pairing_code", "code": code}), text);
    };
    pairing.wait(show_code).await
}

pub async fn approve(args: ApproveArgs, context: &Context) -> CommandResult {
    let Online { service, .. } = Online::open(context)?;
    tell(context, &json!({"event": "waiting"}), || {
        "Waiting for a new device. Run `quorate login` on it.".into()
    });
    let mut requests = service.pairing_requests().await?;
    requests.retain(|request| args.device.is_none_or(|id| device_id(&request.public) == id));
    let approval = match (&args.qr, requests.as_slice()) {
        (Some(text), _) => Approval::with_qr(&service, &requests, text)?,
        (None, [request]) => {
            let (approval, code) = Approval::with_code(&service, request).await?;
            let device = approval.device();
            let label = request.label.as_deref().map(|label| format!(" (\"{}\")", clean(label)));
            let label = label.unwrap_or_default();
            tell(
                context,
                &json!({"event": "pairing_code", "code": code, "device": device}),
                || {
                    format!(
                        "Device {}{label} asks to read all your chats.\n\
                     Is it in your hands, and does it show the code {code}? [yes/no]",
                        short_id(&device)
                    )
                },
            );
            if !matches!(read_answer().to_lowercase().as_str(), "y" | "yes") {
                approval.reject().await?;
                let next =
                    "if you did not ask for it, somebody has your login: secure it at its provider";
                return Err(Failure::new(Exit::Denied, "rejected", "rejected the device", next));
            }
            approval
        }
        (None, others) => {
            let ids = Vec::from_iter(others.iter().map(|r| device_id(&r.public).to_string()));
            let what = format!("{} matching devices ask for approval {}", ids.len(), ids.join(" "));
            return Err(Failure::usage(what, "name the device that `quorate login` shows"));
        }
    };
    let device = approval.device();
    approval.approve(&mut context.keystore(&context.deployment()?)?).await?;
    context.done(&json!({"device": device, "approved": true}), || {
        format!("Approved device {device}. It now finishes its login.")
    })
}
