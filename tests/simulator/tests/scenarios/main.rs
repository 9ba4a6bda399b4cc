//! Scenarios in the simulator. They are one program, so that their shared code is compiled once.

#![forbid(unsafe_code)]

mod appliance;
mod appliance_calls;
mod cards;
mod electors;
mod first_boot;
mod flaws_2019;
mod half_dead;
mod healthy;
mod impostors;
mod leaving;
mod lessons_2019;
mod links;
mod live;
mod noisy_bus;
mod of2019;
mod overdue;
mod pace;
mod power_fence;
mod power_on;
mod progress;
mod promises;
mod random;
mod rules;
mod seats;
mod specification;
mod stability;
mod store_mounts;
mod storms;
