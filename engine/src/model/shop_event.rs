//! The events of Segment's e-commerce specification that report outcomes, orders and refunds.

use crate::model::settings::Settings;

impl Settings {
    /// Returns true if an event of this type says that its order was placed. Other events only mention their order.
    pub fn is_purchase(&self, name: &str) -> bool {
        let is_standard = ["purchase", "conversion"].into_iter().any(|word| letters(name).eq(word.chars()));
        is_standard || self.shop_event(name) == Some(ShopEvent::Completed)
    }

    /// Like [`ShopEvent::of`], but each of the `purchaseEvents` stands for Order Completed.
    pub fn shop_event(&self, name: &str) -> Option<ShopEvent> {
        let is_listed = self.purchase_events.iter().any(|listed| letters(listed).eq(letters(name)));
        ShopEvent::of(name).or(is_listed.then_some(ShopEvent::Completed))
    }
}

/// Returns true if an event of this type says that money for its order was given back.
pub fn is_refund(name: &str) -> bool {
    let is_standard = ["refund", "return"].into_iter().any(|word| letters(name).eq(word.chars()));
    is_standard || ShopEvent::of(name).is_some_and(ShopEvent::is_refund)
}

/// An event with a meaning beyond behavioral metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShopEvent {
    /// The event Promotion Viewed.
    Viewed,
    /// The event Promotion Clicked.
    Clicked,
    /// The event Order Completed.
    Completed,
    /// The event Order Refunded.
    Refunded,
    /// The event Order Cancelled.
    Canceled,
}

impl ShopEvent {
    /// Recognizes an event by its current or its older name, in any case and with any separators.
    pub fn of(name: &str) -> Option<Self> {
        Some(match letters(name).collect::<String>().as_str() {
            "promotionviewed" | "viewedpromotion" => ShopEvent::Viewed,
            "promotionclicked" | "clickedpromotion" => ShopEvent::Clicked,
            "ordercompleted" | "completedorder" => ShopEvent::Completed,
            "orderrefunded" | "refundedorder" => ShopEvent::Refunded,
            "ordercancelled" | "ordercanceled" => ShopEvent::Canceled,
            _ => return None,
        })
    }

    /// Returns the property that the event's older form calls `id`.
    pub fn id_name(self) -> &'static str {
        match self {
            ShopEvent::Viewed | ShopEvent::Clicked => "promotion_id",
            ShopEvent::Completed | ShopEvent::Refunded | ShopEvent::Canceled => "order_id",
        }
    }

    /// Returns true if the event refunds a part of an order, or all of it.
    pub fn is_refund(self) -> bool {
        matches!(self, ShopEvent::Refunded | ShopEvent::Canceled)
    }
}

/// Returns a name in lower case, without separators. Segment reads `order_id`, `orderId` and `Order ID` alike.
pub fn letters(name: &str) -> impl Iterator<Item = char> {
    name.chars().filter(|letter| !matches!(letter, ' ' | '_' | '-')).map(|letter| letter.to_ascii_lowercase())
}
